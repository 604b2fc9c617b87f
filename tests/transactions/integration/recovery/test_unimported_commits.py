"""Commands, tasks, pages and alarms work for a block's commit that the coordinator lacks."""

import json
import os
import signal
from contextlib import nullcontext, redirect_stdout
from io import StringIO

import pytest
from django.core.management import CommandError, call_command

from coordination import InvalidArgument, OutcomeUnknown, StoreUnavailable, conf
from coordination.health import thresholds
from coordination.health.api import read_health, reset_health
from coordination.health.doctor import health_messages
from coordination.health.types import Cause
from coordination.kernel.transaction_ids import make_gid
from coordination.metrics import queries as metrics
from coordination.security.audit.tables import AuditEntry
from coordination.transactions import task_handlers
from coordination.transactions.branches.lock_holders import LockHolder
from coordination.transactions.deciding import lookup, recovery
from dashboard.format.problems import problem_link
from tests.support.dashboard.users import operator, signed_in
from tests.support.transactions.block.abandoned_commits import (
    BANKS,
    DECIDED,
    UNDECIDED,
    abandon,
    pay,
    prepared_gid,
    restored,
)
from tests.support.transactions.block.writes import four_ledgers, unreachable, visible
from tests.support.transactions.crashes.grid_runner import _come_to
from tests.support.transactions.ledger import execute, prepared
from tests.support.waiting import until

__all__ = ["four_ledgers"]
pytestmark = [
    pytest.mark.django_db(transaction=True, databases="__all__"),
    pytest.mark.usefixtures("without_foreign_holds"),
]

THREE = ("default", *BANKS)
ADMIN = "/admin/coordination/transaction/"


def concord(*arguments):
    with redirect_stdout(StringIO()) as output:
        call_command("concord", *arguments)
    return output.getvalue()


def resolve(*arguments):
    return json.loads(concord("resolve", *arguments, "--json", "--reason", "a long enough reason"))


def test_ended_commit_is_known_at_once(admin_client):
    assert resolve(pay(), "--explain")["outcome"] == "committed"
    with pytest.raises(CommandError, match="already committed"):
        resolve(pay(), "--abort")
    assert resolve(pay(), "--retry")["retried"] == 0
    assert task_handlers.transaction_status(pay(), results=True)["results"] == [None, None]
    assert task_handlers.cancel_transaction(pay())["applied"]
    assert "1 transactions checked" in concord("verify", "--gid", pay())
    assert "2 of 2" in admin_client.get(f"/transactions/{pay()}/").text
    assert admin_client.get(f"{ADMIN}{pay()}/change/").status_code == 200
    assert admin_client.get(ADMIN, {"q": pay()}).context["cl"].result_count == 1


def test_commit_is_found_if_it_is_aborted_during_the_search(tmp_path, monkeypatch):
    gid = abandon(UNDECIDED, tmp_path)

    def aliases():
        yield "bank_a"
        recovery.recover_database("bank_b", min_age_s=0)
        yield "bank_b"

    monkeypatch.setattr(lookup, "postgresql_aliases", aliases)

    assert lookup.read(gid).outcome == "aborted"


def test_verify_checks_commits_that_no_observer_has_imported():
    pay()

    assert "1 transactions checked, 0 findings" in concord("verify")


def test_explain_needs_no_coordinator(tmp_path):
    ended = pay()
    decided = abandon(DECIDED, tmp_path)

    with unreachable("default"):
        assert "outcome: committed\nwaits: Nothing is due" in concord("resolve", ended, "--explain")
        assert "bank_b to be committed" in resolve(decided, "--explain")["waits"]

    assert prepared_gid() == decided


def test_commit_is_not_called_unknown_while_its_databases_are_down():
    gid = pay()

    with unreachable("bank_a"), unreachable("bank_b"), pytest.raises(StoreUnavailable):
        task_handlers.transaction_status(gid)
    with pytest.raises(InvalidArgument):
        task_handlers.transaction_status(make_gid(conf.current().node, 1, bytes(8)))


def test_only_abort_ends_the_commit_of_a_frozen_caller(tmp_path, settings):
    timers = settings.COORDINATION["TRANSACTIONS"] | {"DEADLINE": 3600}
    settings.COORDINATION = settings.COORDINATION | {"TRANSACTIONS": timers}
    pid = _come_to(UNDECIDED, signal.SIGSTOP, pay, tmp_path)
    try:
        gid = prepared_gid()
        with pytest.raises(CommandError, match="Could not free the rows"):
            resolve(gid, "--retry")
        with pytest.raises(CommandError, match="only its caller"):
            resolve(gid, "--commit")
        with pytest.raises(CommandError, match="not an orphan"):
            resolve(gid, "--orphan", "--abort")

        assert resolve(gid, "--abort") == {"gid": gid, "outcome": "aborted", "changed": True}
    finally:
        os.kill(pid, signal.SIGCONT)
        os.waitpid(pid, 0)

    assert prepared("bank_b") == []
    assert visible(*BANKS) == [100, 100]
    assert "a long enough reason" in task_handlers.transaction_status(gid)["reason"]


@pytest.mark.cases(ci=1)
@pytest.mark.parametrize(("down", "outcome"), [("bank_a", None), ("bank_b", "committed")])
def test_status_names_the_database_that_is_down(down, outcome, tmp_path, admin_client):
    gid = abandon(DECIDED, tmp_path)

    with unreachable(down):
        status = task_handlers.transaction_status(gid)
        (message,) = admin_client.get(f"{ADMIN}{gid}/change/", follow=True).context["messages"]

    assert (status["outcome"], status["applied"]) == (outcome, False)
    assert f"database {down!r}" in status["waits"]["blocks"][0]
    assert f"database {down!r}" in str(message)


def test_nothing_is_presumed_while_the_decider_is_down(tmp_path):
    gid = abandon(DECIDED, tmp_path)

    with unreachable("bank_a"):
        assert "outcome unknown, waits for database bank_a" in concord("resolve")
        with pytest.raises(OutcomeUnknown):
            task_handlers.cancel_transaction(gid)
        for flag in ("--abort", "--commit"):
            with pytest.raises(CommandError, match="may hold the opposite decision"):
                resolve(gid, "--orphan", flag)

    assert prepared_gid() == gid


@pytest.mark.parametrize(("flag", "balance"), [("--abort", 100), ("--commit", 101)])
def test_operator_chooses_the_outcome_if_the_decider_is_lost(flag, balance, tmp_path):
    gid = abandon(DECIDED, tmp_path)

    with restored("bank_a"):
        with pytest.raises(CommandError, match="--explain"):
            resolve(gid, flag)
        assert resolve(gid, "--orphan", flag)["ended"] == 1

    assert prepared("bank_b") == []
    assert visible("bank_b") == [balance]
    assert AuditEntry.objects.get(name=gid, status="done").after["ended"] == 1


def test_orphan_follows_the_record_of_another_database(tmp_path):
    gid = abandon(DECIDED, tmp_path, THREE)

    with restored("default"):
        with pytest.raises(CommandError, match="0 changed, 0 skipped, 1 remaining"):
            resolve("--orphan")
        execute("bank_a", f"COMMIT PREPARED '{prepared('bank_a')[0]}'")
        with pytest.raises(CommandError, match="a record shows that it was committed"):
            resolve(gid, "--orphan", "--abort")
        with unreachable("bank_a"), pytest.raises(CommandError, match="cannot be read"):
            resolve(gid, "--orphan", "--abort")
        assert "--orphan --commit" in resolve(gid, "--explain")["waits"]

        assert [orphan["ended"] for orphan in resolve("--orphan")["orphans"]] == [1]

    assert visible(*BANKS) == [101, 101]


def test_lock_holder_is_not_advised_to_be_rolled_back(tmp_path):
    gid = abandon(DECIDED, tmp_path)

    holder = LockHolder("", "", None, prepared("bank_b")[0], "", "", "", None, "")

    assert (holder.gid, holder.command) == (gid, "python manage.py concord resolve")


@pytest.mark.cases(ci=1)
@pytest.mark.parametrize(
    ("lose", "key"),
    [
        (nullcontext, (Cause.STUCK, "bank_b")),
        (unreachable, (Cause.IN_DOUBT, "bank_a")),
        (restored, (Cause.IN_DOUBT, "bank_a")),
    ],
)
def test_stuck_commit_raises_every_alarm(lose, key, tmp_path, settings, monkeypatch):
    timers = settings.COORDINATION["TRANSACTIONS"] | {"STUCK": 1}
    settings.COORDINATION = settings.COORDINATION | {"TRANSACTIONS": timers}
    monkeypatch.setattr(thresholds, "IN_DOUBT_MS", 500)
    gid = abandon(DECIDED, tmp_path)
    client = signed_in(operator())
    aged = "SELECT 1 FROM pg_prepared_xacts WHERE gid = %s AND prepared < now() - interval '1 s'"
    until(lambda: execute("bank_b", aged, *prepared("bank_b")))

    with lose("bank_a"):
        health = read_health(fresh=True)
        (problem,) = [each for each in health.problems_and_symptoms if each.key == key]
        (warning,) = [each for each in health_messages.messages(health) if gid in each.msg]
        unfinished = metrics.read().unfinished
        page = client.get(problem_link(problem).url)
        found = client.get("/find", {"q": prepared("bank_b")[0]}, follow=True)

    assert key[1] in str(problem.effect)
    assert (warning.id, key[1] in warning.msg) == ("concord.W140", True)
    assert getattr(unfinished, key[0].value) == 1
    assert key[1] in page.context["explanation"].next
    assert found.context["commit"].gid == gid

    assert client.post(f"/transactions/{gid}/retry", follow=True).context["commit"].ended
    assert key not in [each.key for each in read_health(fresh=True).problems_and_symptoms]
    assert metrics.read().unfinished.total == 0
    reset_health()
