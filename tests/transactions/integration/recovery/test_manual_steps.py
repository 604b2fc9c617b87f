"""An operator ends a compensation, confirm or cancel as done by hand."""

from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress

import pytest
from django.core.management import call_command
from django.urls import reverse

from coordination import distributed_transaction
from coordination.base.observer.records import Verdict
from coordination.exceptions import InvalidArgument, TransactionAborted
from coordination.models import AuditEntry
from coordination.transactions import operations
from coordination.transactions.execution import completion, worker
from coordination.transactions.stores.backends import store
from tests.support.databases import ALIASES
from tests.support.threads import disconnected
from tests.support.transactions.recovery import begun, row, work_off
from tests.support.transactions.retention import judge
from tests.support.transactions.saga_steps import hooks, journal, journals
from tests.support.waiting import until

pytestmark = pytest.mark.django_db(transaction=True, databases=ALIASES)
REASON = "refunded at the bank's counter"


@pytest.fixture(autouse=True)
def _journals(transactional_db):
    with journals():
        yield


def failing(step="compensate"):
    """Return a transaction whose second branch has failed in `step`, but would succeed now."""
    hooks[f"two.{step}"] = lambda: 1 / 0
    tx = distributed_transaction("trip", protocol="saga")
    tx.enlist("test.saga.a", step="one", cents=1)
    tx.enlist("test.saga.b" if step == "compensate" else "test.saga.hold_b", step="two", cents=1)
    tx.enlist("test.saga.home", step="three", cents=1, refuse=step != "confirm")
    with suppress(TransactionAborted):
        tx.submit()
    hooks.clear()
    return tx.gid


def mark(gid, branch=2, reason=REASON):
    operations.mark_done_by_hand(gid, branch=branch, actor="ada", reason=reason)


@pytest.mark.parametrize("step", ["compensate", "confirm", "cancel"])
def test_step_never_runs_and_the_transaction_goes_on(step):
    gid = failing(step)
    (late,) = store().claim(gid, [2])

    call_command("concord", "resolve", gid, "--done-by-hand", "2", "--reason", REASON)
    completion.finish_branch(late, late.outcome)
    work_off()

    assert journal()[2:] == ["action three" if step == "confirm" else "compensate one"]
    assert row(gid).ended_at is not None
    assert AuditEntry.objects.filter(action="mark_done_by_hand", status="done").count() == 1
    judge()
    assert Verdict.objects.get(name="atomicity").state == "HOLDS"
    call_command("concord", "verify", "--gid", gid)


def test_running_retry_is_not_overruled():
    gid, errors = failing(), []
    with ThreadPoolExecutor() as pool:
        hooks["two.compensate"] = lambda: errors.append(
            pool.submit(disconnected, lambda: mark(gid)).exception()
        )
        worker.finish(gid, [2])

    assert "an attempt is running" in str(errors[0])
    assert journal().count("compensate two") == 1


def test_unrecorded_success_is_not_overruled():
    gid = failing()
    (work,) = store().claim(gid, [2])
    completion.finish_branch(work, work.outcome)

    with pytest.raises(InvalidArgument, match="a retry has succeeded"):
        mark(gid)


def test_only_a_due_step_can_be_marked():
    gid, prepared = failing(), begun()
    operations.resolve(prepared, outcome="aborted", actor="ada", reason=REASON)
    for arguments, rule in {
        (gid, 1): "later steps",
        (gid, 3): "already finished",
        (gid, 0): "no branch number 0",
        (gid, 2, "short"): "10 characters",
        ("nonsense", 1): "is unknown",
        (begun(), 1): "undecided",
        (prepared, 1): "no compensation|already finished",
    }.items():
        with pytest.raises(InvalidArgument, match=rule):
            mark(*arguments)


@pytest.mark.cases(ci=1)
@pytest.mark.parametrize("in_admin", [False, True])
def test_pages_offer_the_action_and_show_its_result(admin_client, in_admin):
    gid = failing()
    judge()
    page = reverse("dashboard:transaction", args=[gid])
    if in_admin:
        url = reverse("admin:coordination_transaction_changelist")
        form, field = {"action": "done_by_hand", "_selected_action": gid}, f"branch:{gid}"
        offer = admin_client.post(url, form)
    else:
        url, form, field = f"{page}done-by-hand", {"confirm": gid[-6:]}, "branch"
        offer = admin_client.get(page)
    assert f'name="{field}" value="2"' in offer.text
    assert "no worker has received" not in offer.text

    admin_client.post(url, form | {field: 2, "reason": REASON, "confirmed": 1})
    work_off()
    judge()

    assert "Resolved by hand." in admin_client.get(page).text


def test_diagnosis_has_the_error_text_with_encryption(admin_client, settings):
    settings.COORDINATION = settings.COORDINATION | {"ENCRYPTION": {"KEYS": {"k": "A" * 43 + "="}}}
    gid = failing()
    judge()
    page = reverse("dashboard:transaction", args=[gid])

    until(lambda: "on bank_b: ZeroDivisionError: division by zero" in admin_client.get(page).text)
