"""The pages of Celery tasks, in the dashboard and the admin."""

import re

import pytest
from django.db import connections

from coordination.base.admin import windows
from coordination.celery_outbox.stored_failures import StoredFailure
from coordination.security.audit.tables import AuditEntry
from dashboard.lists import pagination
from tests.support.celery_outbox.serializers import OWN_JSON, SEALED, Traced
from tests.support.celery_rows import states, store_messages
from tests.support.dashboard.task_results import task_operator
from tests.support.dashboard.users import make_user, signed_in
from tests.support.databases import ALIASES

pytestmark = pytest.mark.django_db(transaction=True, databases=ALIASES)

REASON = "see incident OPS-4410"
ADMIN = "/admin/coordination/celerymessage/"
SECRET_CALL = ([4711], {"password": "hunter2"})


@pytest.fixture
def client():
    return signed_in(task_operator())


def listed(client, query=""):
    return [item.row.id for item in client.get("/celery-tasks/", {"q": query}).context["rows"]]


def ids(*groups):
    return [row.pk for rows in groups for row in rows]


def test_the_list_merges_all_databases_page_by_page(client, monkeypatch):
    monkeypatch.setattr(pagination, "PAGE_ROWS", 2)
    expected = ids(*(store_messages("sent", ago_s=n * 10, using=ALIASES[n % 3]) for n in range(5)))
    store_messages("sent", node="another")

    for address in ("/celery-tasks/", "/celery-tasks/?q=state:sent"):
        found, following = [], address
        while following:
            page = client.get(following).context
            found += [item.row.id for item in page["rows"]]
            following = page["older"]
        assert found == expected
        assert [item.row.id for item in client.get(page["newer"]).context["rows"]] == expected[2:4]


def test_filters_find_old_lost_tasks_and_ids_beyond_the_window(client, monkeypatch):
    monkeypatch.setattr(windows, "WINDOW_ROWS", 2)
    lost = store_messages("lost", ago_s=900, error="WorkerLostError", crashes=1, task="shop.pay")
    old = store_messages("succeeded", ago_s=800, task_id="order-7")
    for ago_s in (30, 20, 10):
        store_messages("succeeded", ago_s=ago_s, sends=2)
    resent = store_messages("succeeded", losses=1, queue="other")

    assert listed(client, "task:shop.p*") == listed(client, "error:Worker*") == ids(lost)
    assert listed(client, "state:lost") == ids(lost)
    assert listed(client, "order-7") == listed(client, "until:10m -state:lost") == ids(old)
    assert (
        listed(client, "is:resent")
        == listed(client, "state:succeeded queue_name:other")
        == ids(resent)
    )
    assert "most recent rows" in client.get("/celery-tasks/?q=queue_name:mail").text
    assert "most recent rows" not in client.get("/celery-tasks/?q=state:lost").text


def test_a_database_that_fails_is_named(client):
    rows = store_messages("held")
    with connections["bank_a"].cursor() as cursor:
        cursor.execute("ALTER TABLE concord_celery_message RENAME error TO gone")
        try:
            pages = [client.get(url) for url in ("/celery-tasks/", "/celery-summary/")]
        finally:
            cursor.execute("ALTER TABLE concord_celery_message RENAME gone TO error")

    assert all("left out: bank_a." in page.text for page in pages)
    assert rows[0].pk in pages[0].text


def test_a_tasks_pages_mask_its_arguments_until_they_are_revealed(client):
    store_messages("retried", ago_s=9, task_id="a/b", error="OSError", using="bank_a")
    (row,) = store_messages("held", task_id="a/b", retries=1, call=SECRET_CALL)
    page = client.get("/celery-tasks/a%2Fb/")
    assert [each.state for each in page.context["task"].rows] == ["held", "retried"]
    for text in (page.text, client.get(f"{ADMIN}{row.pk}/change/").text):
        assert "4711" in text
        assert "hunter2" not in text

    form = {"name": "a/b", "reason": REASON}
    assert client.post("/reveal/celery_task", form).status_code == 403
    revealer = signed_in(make_user("rita", "view_dashboard", "view_payload"))
    assert "hunter2" in revealer.post("/reveal/celery_task", form).text


def test_what_a_failed_tasks_call_has_hidden_needs_an_audited_reveal(client):
    call, headers = ([7, "code-83155"], {}), {"argsrepr": "(7, '***')"}
    failure = StoredFailure("KeyError: code-83155\n", "KeyError: [redacted]\n")
    (row,) = store_messages("failed", call=call, headers=headers, error="KeyError", failure=failure)
    admin_page = f"{ADMIN}{row.pk}/change/"
    for address in (f"/celery-tasks/{row.task_id}/", admin_page):
        text = client.get(address).text
        assert ("***" in text, "KeyError: [redacted]" in text, "83155" in text) == (
            True,
            True,
            False,
        )

    revealer = signed_in(make_user("rita", "view_dashboard", "view_payload", is_staff=True))
    form = {"name": row.task_id, "reason": REASON, "_reveal": "1"}
    for address in ("/reveal/celery_task", admin_page):
        assert revealer.post(address, form).text.count("code-83155") == 2
    assert AuditEntry.objects.filter(action="view_payload", status="done").count() == 2


def test_a_failed_task_is_sent_again_only_with_its_arguments(client, settings):
    (kept,) = store_messages("failed", error="KeyError", retries=3)
    settings.COORDINATION = settings.COORDINATION | {"CELERY_FAILED_TTL": 0}
    (bare,) = store_messages("failed", error="KeyError")
    pages = [client.get(f"/celery-tasks/{row.task_id}/").text for row in (kept, bare)]
    assert ["CELERY_FAILED_TTL" in text for text in pages] == [False, True]

    dialog = client.post("/celery-tasks/confirm-resend", {"matching": "state:failed"})
    assert "A chord that has already failed stays failed." in dialog.text
    form = {"ids": " ".join(dialog.context["selection"].ids), "reason": REASON}
    assert "send 1 task again" in client.post("/celery-tasks/resend", form, follow=True).text

    task = client.get(f"/celery-tasks/{kept.task_id}/").context["task"]
    assert [(row.state, row.retries) for row in task.rows] == [("saved", 0), ("retried", 3)]


@pytest.mark.cases(ci=1)
@pytest.mark.parametrize("serializer", ["pickle", SEALED, OWN_JSON])
def test_no_page_runs_a_sites_decoder(client, own_serializers, serializer):
    call = ([Traced("order")], {"password": "hunter2"})
    headers = {"argsrepr": repr(call[0])}
    (row,) = store_messages("held", serializer=serializer, call=call, headers=headers)
    detail = f"/celery-tasks/{row.task_id}/"

    for address in (detail, "/celery-tasks/?q=order", ADMIN, f"{ADMIN}{row.pk}/change/"):
        page = client.get(address)
        assert "Traced(label=" in page.text, address
        assert "hunter2" not in page.text

    assert ("Only a worker decodes" in client.get(detail).text) == (serializer != OWN_JSON)
    assert own_serializers == []


def test_page_says_why_it_has_no_text_for_a_pickled_body(client):
    (row,) = store_messages("held", serializer="pickle", call=SECRET_CALL)

    page = client.get(f"/celery-tasks/{row.task_id}/").text

    assert "this message (application/x-python-serialize)" in page
    assert not re.search(r"\b4711\b|hunter2|ENCRYPTION", page)


def test_an_action_changes_the_confirmed_tasks_of_a_filter(client):
    store_messages("held", 2, using="bank_a")
    store_messages("held", queue="other")
    store_messages("lost")
    dialog = client.post("/celery-tasks/confirm-resend", {"matching": "state:held queue_name:mail"})
    store_messages("held", using="bank_a")

    form = {"ids": " ".join(dialog.context["selection"].ids), "reason": REASON}
    assert "send 2 tasks again" in client.post("/celery-tasks/resend", form, follow=True).text

    assert (states(), states("bank_a")) == (["held", "lost"], ["held", "saved", "saved"])
    entry = AuditEntry.objects.get(status="done")
    assert (entry.action, entry.actor, entry.after["changed"]) == ("resend_celery_task", "otto", 2)


def test_the_admin_discards_all_tasks_of_a_filter(client):
    rows = store_messages("lost", 2, using="bank_a")
    store_messages("sent", using="bank_a")
    store_messages("lost")
    address = f"{ADMIN}?database=bank_a&state=lost"
    form = {"action": "discard", "_selected_action": rows[0].pk}
    selection = client.post(address, form | {"select_across": "1"}).context["selection"]

    client.post(
        address, form | {"ids": " ".join(selection.ids), "confirmed": "1", "reason": REASON}
    )

    assert (states(), states("bank_a")) == (["lost"], ["discarded", "discarded", "sent"])


def test_the_admin_lists_the_page_only_with_rows(client):
    assert ADMIN not in client.get("/admin/").text
    store_messages("succeeded")
    assert ADMIN in client.get("/admin/").text
