"""One of a block's own databases decides its commit."""

from functools import partial
from types import SimpleNamespace

import pytest
from django.db import NotSupportedError, OperationalError, connections, transaction
from django.db.transaction import atomic

from coordination import queue
from coordination.connections.django_db import held_session
from coordination.runtime import clock
from coordination.transactions.deciding import importing, pruning, recovery
from coordination.transactions.stores.tables import CommitRecord
from tests.support.transactions.block.abandoned_commits import moved, restored
from tests.support.transactions.block.callers import DECIDED, kill_at, set_time_limit
from tests.support.transactions.block.writes import (
    add,
    assert_audited,
    checkout,
    elsewhere,
    four_ledgers,
    list_databases,
    recorded,
    unreachable,
    visible,
)
from tests.support.transactions.branch_modes import LITE
from tests.support.transactions.ledger import ALIASES, execute, prepared
from tests.support.waiting import until

__all__ = ["four_ledgers"]
pytestmark = pytest.mark.django_db(transaction=True, databases="__all__")

BOTH = ("default", "bank_a")
BANKS = ("bank_a", "bank_b")


@pytest.fixture(autouse=True)
def _listed(four_ledgers, settings):
    list_databases(settings, *ALIASES, LITE)
    set_time_limit(settings, 60)


def decisions():
    return {
        using: outcome
        for using in ALIASES
        for outcome in CommitRecord.objects.using(using)
        .filter(branch_gid__endswith=":1")
        .values_list("outcome", flat=True)
    }


def test_shards_commit_on_their_own_sessions_while_default_is_down():
    with pytest.MonkeyPatch.context() as patch, unreachable("default"), atomic():
        add(*reversed(BANKS))
        for using in BANKS:
            patch.setitem(connections[using].settings_dict, "NAME", "no_second_connection")
            transaction.on_commit(partial(add, using))

    assert (visible(*BANKS), decisions()) == ([102, 102], {"bank_a": "committed"})
    assert_audited()


def test_never_prepare_lets_a_database_send_notify(settings):
    @atomic
    def defer_job():
        add(*BOTH)
        queue("jobs", using="database").publish("hello")
        execute("default", "NOTIFY jobs")

    with pytest.raises(NotSupportedError, match=r"NEVER_PREPARE'\] = \['default'\]"):
        defer_job()
    list_databases(settings, *BOTH, NEVER_PREPARE=["default"])
    defer_job()

    assert (visible(*BOTH), queue("jobs", using="database").stats().ready) == ([101, 101], 1)
    assert decisions() == {"bank_a": "aborted", "default": "committed"}
    assert_audited()


@pytest.mark.guarantee(name="atomic-commit")
def test_block_commits_everywhere_if_the_reply_to_its_decision_is_lost(monkeypatch):
    send = held_session.send
    lost_in = []

    def send_and_lose_decision(connection, sql, *, until):
        wait = send(connection, sql, until=until)

        def lose_reply():
            wait()
            lost_in.append(connection.alias)
            held_session.end(connection)
            raise OperationalError("server closed the connection unexpectedly")

        return lose_reply if sql == "COMMIT" else wait  # only the decider gets a plain COMMIT

    monkeypatch.setattr(held_session, "send", send_and_lose_decision)

    checkout()

    assert lost_in == list(decisions())
    assert visible(*BOTH) == [101, 101]


@pytest.mark.guarantee(name="atomic-commit")
def test_abort_is_written_only_to_the_database_that_the_branch_names(tmp_path):
    kill_at(DECIDED, checkout, tmp_path)
    with pytest.MonkeyPatch.context() as patch:
        patch.setitem(
            connections["default"].settings_dict,
            "NAME",
            connections["bank_b"].settings_dict["NAME"],
        )
        assert elsewhere(partial(recovery.recover_database, "bank_a", min_age_s=0)) == 0

    assert decisions() == {"default": "committed"}
    assert recovery.recover_database("bank_a", min_age_s=0) == 1
    assert visible(*BOTH) == [101, 101]


@pytest.mark.guarantee(name="atomic-commit")
def test_committed_branch_proves_a_decision_that_the_decider_has_lost(tmp_path):
    kill_at(DECIDED, partial(checkout, ALIASES), tmp_path)
    execute("bank_a", f"COMMIT PREPARED '{prepared('bank_a')[0]}'")
    execute("default", "DELETE FROM concord_commit")

    recovery.recover_database("bank_b", min_age_s=0)

    assert (visible(*BANKS), decisions()) == ([101, 101], {})
    assert recorded().get().heuristic


def expire_records(monkeypatch):
    later_ms = clock.time_ms() + 10**11
    monkeypatch.setattr(
        pruning, "clock", SimpleNamespace(time_ms=lambda: later_ms, monotonic=clock.monotonic)
    )
    for using in ALIASES:
        execute(using, "UPDATE concord_commit SET at = at - interval '3 years'")


def test_decision_is_not_pruned_while_a_branch_may_be_prepared(tmp_path, monkeypatch):
    kill_at(DECIDED, checkout, tmp_path)
    expire_records(monkeypatch)

    assert pruning.prune_database("default") == 0
    recovery.recover_database("bank_a", min_age_s=0)
    with unreachable("bank_a"):
        assert pruning.prune_database("default") == 0
    assert pruning.prune_database("default") == 1


def count_records():
    return sum(CommitRecord.objects.using(using).count() for using in ALIASES)


@pytest.mark.parametrize("order", [ALIASES, ALIASES[::-1]], ids=["forward", "backward"])
def test_records_are_pruned_after_a_move_by_dump(monkeypatch, order):
    checkout(ALIASES)
    expire_records(monkeypatch)

    with moved("default"), moved("bank_a"), moved("bank_b"):
        for using in order:
            pruning.prune_database(using)

    assert count_records() == 0


def test_observer_clears_expired_records_after_a_move_by_dump(monkeypatch):
    checkout()
    expire_records(monkeypatch)

    with moved("default"), moved("bank_a"):
        importing.import_all()

    assert count_records() == 0


def test_record_of_a_branch_outlasts_the_decision(monkeypatch):
    checkout()
    (decider,) = decisions()
    (branch,) = set(BOTH) - {decider}
    expire_records(monkeypatch)

    with unreachable(decider):
        assert pruning.prune_database(branch) == 0
    assert pruning.prune_database(branch) == 1
    assert decisions() == {}


def test_decision_is_kept_while_a_copy_lacks_the_record_of_its_branch(monkeypatch):
    checkout(ALIASES)
    (decider,) = decisions()
    expire_records(monkeypatch)

    with restored(min(set(ALIASES) - {decider})):
        assert sum(map(pruning.prune_database, ALIASES)) == 0


def test_record_that_proves_a_lost_decision_is_kept_while_a_branch_may_need_it(
    tmp_path, monkeypatch
):
    kill_at(DECIDED, partial(checkout, ALIASES), tmp_path)
    (decider,) = decisions()
    committed, waiting = sorted(set(ALIASES) - {decider})
    execute(committed, f"COMMIT PREPARED '{prepared(committed)[0]}'")
    execute(decider, "DELETE FROM concord_commit")
    expire_records(monkeypatch)

    assert pruning.prune_database(committed) == 0
    with unreachable(waiting):
        assert pruning.prune_database(committed) == 0
    assert recovery.recover_database(waiting, min_age_s=0) == 1


def test_malformed_record_stops_neither_recovery_nor_pruning_of_others(tmp_path, monkeypatch):
    checkout()
    kill_at(DECIDED, checkout, tmp_path)
    damaged = CommitRecord.objects.latest("at")
    CommitRecord.objects.filter(pk=damaged.pk).update(details="[]")
    expire_records(monkeypatch)

    assert recovery.recover_database("bank_a", min_age_s=0) == 0
    assert pruning.prune_database("default") == 1
    assert CommitRecord.objects.get() == damaged


def test_committing_process_prunes_expired_records(monkeypatch):
    checkout()
    expire_records(monkeypatch)
    monkeypatch.setattr(pruning, "_looked_at", {})

    checkout()

    until(lambda: [CommitRecord.objects.using(using).count() for using in BOTH] == [1, 1])
