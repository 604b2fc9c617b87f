"""Paxos commit: branches that voted finish, even while the coordinator's database is down."""

import time
from collections.abc import Callable

import pytest

from coordination import distributed_transaction
from coordination.consensus.operations import bootstrap
from coordination.exceptions import (
    InvalidArgument,
    OutcomeUnknown,
    StoreUnavailable,
    TransactionAborted,
)
from coordination.transactions import operations
from coordination.transactions.core.types import BranchBallot, Outcome, Vote
from coordination.transactions.recovery import orphans
from coordination.transactions.registers import paxos_votes, pruner, quorum_recovery
from coordination.transactions.stores.tables import Branch, Transaction
from tests.support.consensus.fixtures import (
    BOOTSTRAP_MS,
    RedisQuorumServers,
)
from tests.support.databases import WITH_LEDGERS
from tests.support.management.sweep_loops import sweeping
from tests.support.transactions import ledger
from tests.support.transactions.crashes.outages import coordinator_closed, prepared
from tests.support.transactions.registers import EXPIRED, amounts, row, sweep_and_work
from tests.support.waiting import until

pytestmark = [*WITH_LEDGERS, pytest.mark.usefixtures("redis_quorum", "without_foreign_holds")]


def move() -> str:
    with distributed_transaction("move", protocol="paxos", deadline=60) as tx:
        tx.enlist("test.a.add", cents=-10)
        tx.enlist("test.b.add", cents=10)
    return tx.gid


def only() -> Transaction:
    return Transaction.objects.get()


def test_voted_branches_finish_while_the_coordinator_is_unreachable(
    die_at: Callable[..., None],
) -> None:
    die_at("tx.register.after", move)
    assert len(prepared()) == 2
    with coordinator_closed():
        assert orphans.sweep(min_age_s=0) == 2
        assert (amounts(), prepared()) == ((90, 110), [])

    assert only().outcome is None
    sweep_and_work()
    assert (only().outcome, only().heuristic, only().unfinished) == ("committed", "", 0)


def lose_rows(die_at: Callable[..., None], failpoint: str, monkeypatch: pytest.MonkeyPatch) -> None:
    """Kill a caller at the failpoint and delete its rows, like a failover to a lagging standby."""
    monkeypatch.setattr(orphans, "MIN_AGE_S", 0)
    die_at(failpoint, move)
    Branch.objects.all().delete()
    Transaction.objects.all().delete()


def test_quorum_decision_holds_after_the_rows_are_lost(
    die_at: Callable[..., None], monkeypatch: pytest.MonkeyPatch
) -> None:
    lose_rows(die_at, "tx.register.after", monkeypatch)

    (done,) = operations.resolve_orphans(actor="an operator", reason="after a failover")

    assert (done.outcome, done.ended) == ("committed", 2)
    assert done.because == "its quorum has decided: committed"
    assert (amounts(), prepared()) == ((90, 110), [])


def test_manual_abort_of_a_lost_transaction_is_written_to_its_quorum(
    die_at: Callable[..., None], monkeypatch: pytest.MonkeyPatch
) -> None:
    lose_rows(die_at, "branch.vote.before", monkeypatch)
    branch = orphans.prepared("bank_a")[0]
    by_hand = {"actor": "an operator", "reason": "after a failover"}

    with pytest.raises(InvalidArgument, match="can only be aborted"):
        operations.resolve_orphan(branch.gid, outcome="committed", **by_hand)
    (done,) = operations.resolve_orphans(**by_hand)

    assert done.outcome == "aborted"
    assert branch.quorum is not None
    assert quorum_recovery.read_outcome(branch.gid, branch.quorum) == "aborted"
    assert (amounts(), prepared()) == ((100, 100), [])


@pytest.mark.parametrize("options", [{"protocol": "paxos"}, {"register": "paxos"}], ids=str)
def test_slow_caller_clock_does_not_select_a_pruned_day(
    options: dict[str, str], monkeypatch: pytest.MonkeyPatch
) -> None:
    pruner.prune_registers()
    behind_ns = 40 * pruner.DAY_S * 10**9
    monkeypatch.setattr("coordination.runtime.clock.time_ns", lambda: time.time_ns() - behind_ns)
    with distributed_transaction("late", deadline=10, **options) as tx:
        tx.enlist("test.a.add", cents=-10)
        tx.enlist("test.b.add", cents=10)

    assert (only().outcome, amounts(), prepared()) == ("committed", (90, 110), [])


def test_running_sweeper_finishes_the_transaction(die_at: Callable[..., None]) -> None:
    die_at("tx.register.after", move)
    with coordinator_closed(), sweeping():
        until(lambda: not prepared())
    assert amounts() == (90, 110)


def test_missing_votes_become_no_after_a_wait(
    die_at: Callable[..., None], monkeypatch: pytest.MonkeyPatch
) -> None:
    die_at("branch.vote.before", move)
    with coordinator_closed():
        assert orphans.sweep(min_age_s=0) == 0
        assert len(prepared()) == 2
        monkeypatch.setattr(orphans, "QUORUM_ABORT_AGE_S", 0)
        assert orphans.sweep(min_age_s=0) == 2
        assert (amounts(), prepared()) == ((100, 100), [])

    sweep_and_work()
    assert (only().outcome, only().heuristic, only().unfinished) == ("aborted", "", 0)
    assert amounts() == (100, 100)


@pytest.mark.parametrize("step", ["branch.prepare.after", "branch.vote.after"])
def test_a_caller_killed_at_any_step_leaves_all_or_nothing(
    die_at: Callable[..., None], step: str
) -> None:
    die_at(step, move)
    ledger.execute("default", EXPIRED)
    sweep_and_work()
    orphans.sweep(min_age_s=0)

    assert only().ended_at is not None
    assert amounts() == ((90, 110) if only().outcome == "committed" else (100, 100))
    assert prepared() == []


def test_waiting_caller_reads_the_votes_from_the_quorum() -> None:
    tx = distributed_transaction("moved", protocol="paxos", wait=False, deadline=60)
    tx.enlist("bank.b.deposit", account=1, cents=1)
    tx.enlist("test.a.add", cents=1)
    tx.submit()
    electorate = tx._driver._waiter.quorum
    assert electorate is not None
    with coordinator_closed():
        with pytest.raises(OutcomeUnknown):
            tx.result(wait=0.3)
        # A worker voted, but could not record the vote in the row.
        paxos_votes.propose(tx.gid, electorate, [BranchBallot(seq=1, vote=Vote.YES)])
        assert tx.result(wait=10) == "committed"
    Branch.objects.filter(transaction=tx.gid).delete()


def test_one_dead_acceptor_causes_no_delay(servers_of_quorum: RedisQuorumServers) -> None:
    servers_of_quorum.servers["two"].kill()
    assert row(move()).ended_at is not None
    servers_of_quorum.heal()
    servers_of_quorum.servers["one"].freeze()
    assert row(move()).ended_at is not None
    assert amounts() == (80, 120)


def test_outcome_is_unknown_without_a_majority_and_is_decided_later(
    servers_of_quorum: RedisQuorumServers,
) -> None:
    tx = distributed_transaction("move", protocol="paxos", deadline=0.5, wait=False)
    tx.enlist("test.a.add", cents=-10)
    tx.enlist("test.b.add", cents=10)
    servers_of_quorum.servers["one"].kill()
    servers_of_quorum.servers["two"].kill()
    tx.submit()
    with pytest.raises(OutcomeUnknown):
        tx.result(wait=0.3)
    with pytest.raises((OutcomeUnknown, StoreUnavailable)):
        tx.cancel()
    servers_of_quorum.heal()
    sweep_and_work()

    assert row(tx.gid).ended_at is not None
    assert amounts() == ((90, 110) if row(tx.gid).outcome == "committed" else (100, 100))
    assert prepared() == []


@pytest.mark.parametrize("options", [{"protocol": "paxos"}, {"register": "paxos"}], ids=str)
def test_nothing_is_prepared_before_the_quorum_is_bootstrapped(servers_of_quorum, elect, options):
    def transfer():
        with distributed_transaction("move", deadline=3, **options) as tx:
            tx.enlist("test.a.add", cents=-10)
            tx.enlist("test.b.add", cents=10)

    servers_of_quorum.empty()
    registers = elect(servers_of_quorum.stores(), bootstrapped=False)
    for _ in range(2):
        with pytest.raises(StoreUnavailable, match="--bootstrap"):
            transfer()
    assert (prepared(), Transaction.objects.count()) == ([], 0)

    bootstrap(registers, deadline_ms=BOOTSTRAP_MS)
    transfer()
    assert amounts() == (90, 110)


def test_sweeper_continues_past_an_unreachable_quorum(
    servers_of_quorum: RedisQuorumServers,
) -> None:
    tx = distributed_transaction("moved", protocol="paxos", wait=False, deadline=60)
    tx.enlist("bank.b.deposit", account=1, cents=1)
    tx.submit()
    other = distributed_transaction("moved", wait=False, deadline=60)
    other.enlist("bank.b.deposit", account=1, cents=2)
    other.enlist("test.a.add", cents=2)
    other.submit()
    ledger.execute("default", EXPIRED)
    servers_of_quorum.servers["one"].kill()
    servers_of_quorum.servers["two"].kill()
    sweep_and_work()
    assert (row(tx.gid).outcome, row(other.gid).outcome) == (None, "aborted")


def test_no_vote_is_stored_in_its_register() -> None:
    tx = distributed_transaction("move", protocol="paxos")
    tx.enlist("test.a.add", cents=500)
    tx.enlist("test.b.add", cents=-500)
    with pytest.raises(TransactionAborted, match="insufficient funds"), tx:
        pass
    assert tx._driver._waiter.quorum is not None
    assert paxos_votes.read_outcome(tx.gid, tx._driver._waiter.quorum) is Outcome.ABORTED
