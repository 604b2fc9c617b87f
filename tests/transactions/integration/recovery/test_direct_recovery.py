"""With no background process, an intervention frees the rows itself, or says that it could not."""

import json
from datetime import timedelta

import pytest
from django.contrib import messages
from django.core.management import CommandError, call_command
from django.db import connections
from django.urls import reverse

from coordination.base.celery_api import application
from coordination.health.api import read_health, reset_health, unfinished_commits
from coordination.transactions import admin, task_handlers
from coordination.transactions.diagnostics import remaining_work
from coordination.transactions.execution import worker
from coordination.transactions.stores.tables import Transaction
from dashboard.transactions import queries
from tests.support.transactions.block.abandoned_commits import BANKS, UNDECIDED, abandon
from tests.support.transactions.block.writes import (
    four_ledgers,
    list_databases,
    unreachable,
    visible,
)
from tests.support.transactions.ledger import execute, prepared
from tests.support.transactions.recovery import begun
from tests.support.waiting import until

__all__ = ["four_ledgers"]
pytestmark = pytest.mark.django_db(transaction=True, databases="__all__")

ADMIN = "/admin/coordination/transaction/"
REASON = "free the locked rows"
DECIDED = "branch.finish.before"


@pytest.fixture(autouse=True)
def without_processes(monkeypatch):
    monkeypatch.setattr(application, "has_broker", lambda: False)
    monkeypatch.setattr(remaining_work, "SETTLE_S", 0)
    yield
    reset_health()


@pytest.fixture(params=["own_database", "coordinator"])
def kill_at(request, tmp_path):
    """Return a function that kills a block's caller, for each place of the decision."""
    if request.param == "coordinator":
        request.getfixturevalue("through_coordinator")

    def kill(step):
        before = sessions()
        gid = abandon(step, tmp_path)
        until(lambda: sessions() <= before)
        return gid

    return kill


def sessions():
    others = """SELECT pid FROM pg_stat_activity
    WHERE datname = current_database() AND pid <> pg_backend_pid()"""
    return {pid for using in BANKS for (pid,) in execute(using, others)}


def resolve(*arguments):
    call_command("concord", "resolve", *arguments, "--reason", REASON)


def message_of(page):
    (message,) = page.context["messages"]
    return message


def assert_free(balance):
    assert [prepared(using) for using in BANKS] == [[], []]
    assert visible(*BANKS) == [balance, balance]


@pytest.mark.cases(ci=2)
@pytest.mark.parametrize("flag", ["--retry", "--retry-all", "--abort"])
@pytest.mark.parametrize(("step", "balance"), [(UNDECIDED, 100), (DECIDED, 101)])
def test_command_frees_the_rows(kill_at, flag, step, balance):
    gid = kill_at(step)

    if (flag, step) == ("--abort", DECIDED):
        with pytest.raises(CommandError, match="already committed"):
            resolve(gid, flag)
    else:
        resolve(gid, flag)

    assert_free(balance)
    assert task_handlers.transaction_status(gid)["applied"]


@pytest.mark.cases(ci=1)
def test_command_fails_until_the_database_is_back(kill_at, capsys):
    gid = kill_at(DECIDED)

    for flag in ("--retry", "--retry-all", "--commit"):
        with unreachable("bank_b"), pytest.raises(CommandError, match="free the rows in: bank_b"):
            resolve(gid, flag)
        assert "database 'bank_b'" in capsys.readouterr().out
    resolve(gid, "--commit")

    assert_free(101)


def test_retry_names_the_step_that_needs_a_process(capsys):
    gid = begun()
    worker.prepare(gid, [1])

    with pytest.raises(CommandError, match="free the rows in: bank_a"):
        resolve(gid, "--retry")
    assert "to vote. Responsible: the sweeper of `concord run`" in capsys.readouterr().out

    Transaction.objects.update(deadline_at="2020-01-01T00:00Z")
    resolve(gid, "--retry")
    assert_free(100)


@pytest.mark.parametrize("down", ["default", "bank_a"])
def test_list_shows_what_can_be_read(kill_at, down, capsys):
    gid = kill_at(DECIDED)

    with unreachable(down):
        resolve("--json")

    listing = json.loads(capsys.readouterr().out)
    assert (gid, "bank_b") in [(each["gid"], each["database"]) for each in listing["in_doubt"]]
    assert f"database {down!r}" in listing["incomplete"]


def test_empty_list_is_no_all_clear_while_a_database_is_down():
    with unreachable("bank_b"), pytest.raises(CommandError, match=r"incomplete.*bank_b"):
        resolve()


def test_single_sweep_frees_a_block_without_the_coordinator(tmp_path):
    abandon(DECIDED, tmp_path)

    with unreachable("default"), pytest.raises(CommandError):
        call_command("concord", "sweep", "--once")

    assert_free(101)


@pytest.mark.cases(ci=1)
@pytest.mark.parametrize("listed", [(), ("default", *BANKS)])
def test_dashboard_retries_under_atomic_requests(
    kill_at, listed, admin_client, monkeypatch, settings
):
    gid = kill_at(DECIDED)
    list_databases(settings, *listed)
    for using in ("default", *BANKS):
        monkeypatch.setitem(connections[using].settings_dict, "ATOMIC_REQUESTS", True)

    with unreachable("bank_b"):
        failure = message_of(admin_client.post(f"/transactions/{gid}/retry", follow=True))
        selected = admin_client.post(reverse("dashboard:transactions-retry"), {"id": gid})
    success = message_of(admin_client.post(f"/transactions/{gid}/retry", follow=True))

    assert (failure.level, success.level) == (messages.ERROR, messages.SUCCESS)
    assert "locked in: bank_b" in failure.message
    assert selected.context["counts"]["failed"] == 1
    assert_free(101)


@pytest.mark.cases(ci=1)
def test_dashboard_lists_and_aborts_without_an_observer(kill_at, admin_client, monkeypatch):
    monkeypatch.setattr(queries, "UNRECORDED_AGE", timedelta())
    gid = kill_at(UNDECIDED)
    url = f"/transactions/{gid}/"
    until(
        lambda: Transaction.objects.exists() or (read_health(fresh=True) and unfinished_commits())
    )

    assert url in admin_client.get("/transactions/").text.partition('id="unrecorded"')[2]
    assert f"{url}resolve" in admin_client.get(url).text
    admin_client.post(
        f"{url}resolve", {"outcome": "aborted", "confirm": gid[-6:], "reason": REASON}
    )

    assert_free(100)


def test_page_of_an_unrecorded_transaction_with_participants_opens(admin_client):
    gid = begun()

    page = admin_client.get("/find", {"q": gid}, follow=True)

    assert "test.a.add on bank_a and test.b.add on bank_b to vote" in page.text
    assert "2 of 2 votes are missing" in page.text


def test_pages_name_the_databases_that_hide_a_commit(admin_client, tmp_path):
    gid = abandon(UNDECIDED, tmp_path)

    with unreachable("bank_b"):
        assert "locked in: bank_b" in admin_client.get(f"/transactions/{gid}/").text
        with unreachable("bank_a"):
            assert "locked in: bank_a, bank_b" in admin_client.get(f"/transactions/{gid}/").text
            assert "bank_a" in message_of(admin_client.get(ADMIN, {"q": gid})).message


@pytest.mark.cases(ci=1)
@pytest.mark.parametrize("action", ["retry_now", "abort_in_doubt"])
def test_admin_lists_and_frees_a_commit(kill_at, action, admin_client, monkeypatch):
    monkeypatch.setattr(admin, "LIVE_AGE_MS", 0)
    gid = kill_at(UNDECIDED)
    form = {"action": action, "_selected_action": gid}

    assert gid in admin_client.get(ADMIN).text
    assert gid in admin_client.post(ADMIN, form).text
    page = admin_client.post(ADMIN, form | {"confirmed": "yes", "reason": REASON}, follow=True)

    assert message_of(page).level == messages.SUCCESS
    assert_free(100)
