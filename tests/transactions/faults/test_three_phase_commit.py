"""Three-phase commit with a leader killed at any step, and branches that reach only the quorum."""

from collections.abc import Callable

import pytest

from coordination import distributed_transaction
from coordination.transactions.recovery import orphans
from coordination.transactions.stores.tables import Barrier, Branch, Transaction
from tests.support.databases import WITH_LEDGERS
from tests.support.transactions import ledger
from tests.support.transactions.crashes.outages import coordinator_closed, prepared
from tests.support.transactions.registers import EXPIRED, amounts, sweep_and_work

pytestmark = WITH_LEDGERS

STEPS = (
    "branch.prepare.after",
    "branch.vote.before",
    "branch.vote.after",
    "branch.precommit.before",
    "branch.precommit.after",
    "tx.decide.before",
    "tx.decide.after",
    "branch.finish.before",
    "branch.finish.after",
)
ALONE = {
    "branch.vote.after": "aborted",
    "tx.decide.before": "committed",
    "tx.register.after": "committed",
}
"""Maps the failpoint at which the leader dies to the outcome that isolated branches reach."""


def move(**options: str) -> None:
    with distributed_transaction("move", protocol="3pc", deadline=60, **options) as tx:
        tx.enlist("test.a.add", cents=-10)
        tx.enlist("test.b.add", cents=10)


def only() -> Transaction:
    return Transaction.objects.get()


def balanced() -> bool:
    return amounts() == ((90, 110) if only().outcome == "committed" else (100, 100))


@pytest.mark.cases(ci=6)
@pytest.mark.parametrize("expired", [False, True], ids=["in time", "late"])
@pytest.mark.parametrize("step", STEPS)
def test_new_leader_agrees_with_the_killed_one(
    die_at: Callable[..., None], step: str, expired: bool
) -> None:
    die_at(step, move)
    if expired:
        ledger.execute("default", EXPIRED)
    sweep_and_work()
    orphans.sweep(min_age_s=0)

    assert (only().ended_at is not None, only().heuristic) == (True, "")
    assert balanced()
    assert prepared() == []


def test_deadline_commits_after_one_precommit(die_at: Callable[..., None]) -> None:
    die_at("branch.precommit.after", move)
    assert Barrier.objects.using("bank_a").count() + Barrier.objects.using("bank_b").count() == 1
    Branch.objects.filter(seq=1).update(precommitted_at="2026-01-01T00:00:00Z")
    ledger.execute("default", EXPIRED)
    sweep_and_work()

    assert only().outcome == "committed"
    assert "pre-committed" in only().reason


def test_deadline_aborts_before_any_precommit(
    die_at: Callable[..., None],
) -> None:
    die_at("branch.vote.after", move)
    ledger.execute("default", EXPIRED)
    sweep_and_work()

    assert (only().outcome, amounts()) == ("aborted", (100, 100))


@pytest.mark.parametrize("step", ALONE)
def test_isolated_branch_is_decided_by_the_quorum(
    die_at: Callable[..., None], redis_quorum: str, monkeypatch: pytest.MonkeyPatch, step: str
) -> None:
    die_at(step, lambda: move(register="paxos"))
    monkeypatch.setattr(orphans, "QUORUM_ABORT_AGE_S", 0)
    with coordinator_closed():
        assert orphans.sweep(min_age_s=0) == 2
        assert prepared() == []
        assert amounts() == ((90, 110) if ALONE[step] == "committed" else (100, 100))
    sweep_and_work()

    assert (only().outcome, only().heuristic) == (ALONE[step], "")
    assert only().ended_at is not None
