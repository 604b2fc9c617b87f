"""What all of Concord's admin pages share: times, history, and actions on a row's page."""

import re
from datetime import UTC, datetime

import pytest
from django.contrib.admin.models import LogEntry
from django.contrib.admin.utils import quote
from django.urls import reverse
from django.utils import translation

from coordination import distributed_transaction
from coordination.base.admin.columns import display_value
from coordination.transactions.stores.tables import Transaction
from tests.support.admin_forms import submit_confirmation
from tests.support.dashboard import counters
from tests.support.dashboard.users import make_user, signed_in
from tests.support.databases import WITH_LEDGERS

pytestmark = [*WITH_LEDGERS, pytest.mark.cases(oldest="all")]
LIST = "admin:coordination_transaction_changelist"
REASON = "the caller <b>died</b> and will not come back"


@pytest.fixture
def gid():
    """Begin a transaction whose branches wait for workers that are not running."""
    tx = distributed_transaction("stuck", deadline=600, wait=False)
    tx.enlist("bank.a.deposit", account=2, cents=1)
    tx.enlist("bank.b.deposit", account=1, cents=1)
    tx.submit()
    return tx.gid


@pytest.fixture
def operator():
    return signed_in(
        make_user(
            "op",
            "view_transaction",
            "resolve_transaction",
            "retry_transaction",
            "acknowledge_violation",
            is_staff=True,
        )
    )


def url(page, gid):
    return reverse(f"admin:coordination_transaction_{page}", args=[quote(gid)])


def offered(page):
    return re.findall(r'<button class="button" name="action" value="(\w+)"', page.text)


def run(client, action, gid, reason=REASON, **fields):
    asked = client.post(reverse(LIST), {"action": action, "_selected_action": gid, **fields})
    return submit_confirmation(client, reverse(LIST), asked.text, reason=reason)


def test_detail_page_offers_the_actions_that_apply_and_are_permitted(gid, operator):
    viewer = signed_in(make_user("vera", "view_transaction", is_staff=True))

    assert offered(viewer.get(url("change", gid))) == []
    assert offered(operator.get(url("change", gid))) == ["retry_now", "abort_in_doubt"]


def test_action_from_the_detail_page_returns_there_and_is_recorded(gid, operator):
    page = run(operator, "abort_in_doubt", gid, from_detail="yes")

    assert page.redirect_chain == [(url("change", gid), 302)]
    assert f"“{gid}”: The transaction is now aborted." in page.text
    assert "abort_in_doubt" not in offered(page)
    history = operator.get(url("history", gid)).text
    assert "Resolve in doubt: abort: The transaction is now aborted." in history
    assert "the caller &lt;b&gt;died" in history
    assert re.search(r"<time [^>]+>[\d-]{10} \d\d:\d\d:\d\d UTC</time>", history)
    assert url("change", gid) in operator.get(reverse("admin:index")).text


def test_rejected_action_is_recorded_and_names_the_row_once(gid, operator):
    page = run(operator, "commit_in_doubt", gid, reason="a NUL \0 in the reason")

    (message,) = map(str, page.context["messages"])
    assert message.startswith(f"Commit: {gid} cannot be committed")
    assert message.count(gid) == 1
    assert "cannot be committed" in LogEntry.objects.get(object_id=gid).change_message


def test_history_is_stored_untranslated(gid, operator, settings):
    settings.LANGUAGE_CODE = "zh-hans"
    with translation.override("zh-hans"):
        run(operator, "abort_in_doubt", gid)

    assert LogEntry.objects.get(object_id=gid).change_message.isascii()


def test_action_on_a_deleted_row_is_reported(operator):
    data = {"action": "retry_now", "_selected_action": "gone", "from_detail": "yes"}

    assert "no longer exist" in operator.post(reverse(LIST), data, follow=True).text


def test_invalid_form_is_reported():
    row = counters.record("a", 7)
    data = {"action": "reset", "_selected_action": row.pk, "confirmed": "yes", "reason": REASON}
    client = signed_in(counters.counter_operator())

    page = client.post(reverse("admin:coordination_counterrecord_changelist"), data, follow=True)

    assert "Reload the page" in page.text


def test_filters_keep_their_released_parameters(gid, operator):
    def count(**query):
        return operator.get(reverse(LIST), query).context["cl"].result_count

    node = Transaction.objects.get(gid=gid).node
    assert (count(node=node), count(node="other"), count(outcome__exact="aborted")) == (1, 0, 0)


@pytest.mark.parametrize(
    ("value", "shown"),
    [
        (0, "0"),
        (False, "No"),
        (datetime(2026, 1, 2, 3, 4, 5, tzinfo=UTC), ">2026-01-02 11:04:05 CST<"),
        (datetime.fromisoformat("2026-01-02T11:04:05"), 'title="2026-01-02T03:04:05.000Z"'),
        ({"<i>": 1}, "&lt;i&gt;"),
        ("<i>" * 20, "&lt;i&gt;"),
    ],
)
def test_values_are_displayed(value, shown, settings):
    settings.TIME_ZONE = "Asia/Shanghai"

    assert shown in display_value(value)
