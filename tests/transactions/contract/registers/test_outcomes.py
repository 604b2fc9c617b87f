"""A transaction ends with the outcome in its register, whichever register it uses."""

from typing import Any

import pytest

from coordination import distributed_transaction
from coordination.exceptions import TransactionAborted
from coordination.transactions import operations
from coordination.transactions.branches import xa
from coordination.transactions.core.types import BranchWork, Outcome
from coordination.transactions.execution import action_runner
from coordination.transactions.participants.registry import lookup
from coordination.transactions.recovery import orphans
from coordination.transactions.stores.backends import store
from coordination.transactions.stores.tables import Branch, Transaction
from tests.support.databases import ALIASES
from tests.support.transactions import ledger
from tests.support.transactions.registers import (
    EXPIRED,
    amounts,
    by_workers,
    row,
    sweep_and_work,
)

pytestmark = pytest.mark.django_db(transaction=True, databases=ALIASES)


@pytest.mark.cases(quick="all")
def test_all_yes_votes_commit(place: dict[str, Any]) -> None:
    with distributed_transaction("move", **place) as tx:
        tx.enlist("test.a.add", cents=-10)
        tx.enlist("test.b.hold", cents=10)
        tx.enlist("test.a.read")

    assert amounts() == (90, 90)
    assert (row(tx.gid).outcome, row(tx.gid).ended_at is not None) == ("committed", True)
    assert ledger.prepared("bank_a") == ledger.prepared("bank_b") == []


def test_no_vote_rolls_back_the_other_branches(place: dict[str, Any]) -> None:
    with pytest.raises(TransactionAborted, match="insufficient funds"):
        with distributed_transaction("move", **place) as tx:
            tx.enlist("test.a.add", cents=500)
            tx.enlist("test.b.add", cents=-500)

    assert amounts() == (100, 100)
    assert (row(tx.gid).outcome, row(tx.gid).ended_at is not None) == ("aborted", True)
    assert ledger.prepared("bank_a") == ledger.prepared("bank_b") == []


def test_single_read_only_branch_commits(place: dict[str, Any]) -> None:
    with distributed_transaction("look", **place) as tx:
        tx.enlist("test.a.read")

    assert row(tx.gid).outcome == "committed"


def test_vote_survives_the_death_of_its_caller(place: dict[str, Any]) -> None:
    """The branch is prepared, and in a Paxos commit its vote may also be in its register."""
    tx = distributed_transaction("lost", wait=False, deadline=60, **place)
    tx.enlist("bank.b.deposit", account=1, cents=1)
    tx.enlist("test.a.add", cents=1)
    tx.submit()
    Branch.objects.filter(transaction=tx.gid).update(vote=None)
    Transaction.objects.filter(gid=tx.gid).update(pending=2)
    sweep_and_work()

    assert Branch.objects.get(transaction=tx.gid, seq=2).actual is not None
    assert row(tx.gid).ended_at is not None


def test_missing_votes_abort_after_the_deadline(place: dict[str, Any]) -> None:
    gid = by_workers(place)
    ledger.execute("default", EXPIRED)
    sweep_and_work()

    assert row(gid).outcome == "aborted"
    assert "voted" in row(gid).reason
    assert ledger.amount("bank_a") == 100
    assert ledger.prepared("bank_a") == []


def test_cancel_and_resolve_go_through_the_register(place: dict[str, Any]) -> None:
    gid = by_workers(place)
    resolution = operations.resolve(
        gid, outcome="aborted", actor="ada", reason="nobody needs it any more"
    )

    assert (resolution.outcome, resolution.changed) == (Outcome.ABORTED, True)
    again = action_runner.decide(gid, Outcome.COMMITTED, reason="late")
    assert again is not None
    assert again.outcome is Outcome.ABORTED


def test_outcome_lost_from_the_row_is_read_from_the_register(place: dict[str, Any]) -> None:
    """A power failure of the coordinator undoes the writes that were not flushed."""
    if "register" not in place and place["protocol"] != "paxos":
        pytest.skip("the row is the register")
    with distributed_transaction("move", **place) as tx:
        tx.enlist("test.a.add", cents=-10)
        tx.enlist("test.b.add", cents=10)
    ledger.execute("default", "ALTER TABLE concord_transaction DISABLE TRIGGER USER")
    try:
        Transaction.objects.filter(gid=tx.gid).update(
            outcome=None, decided_at=None, ended_at=None, pending=2, unfinished=2
        )
        Branch.objects.filter(transaction=tx.gid).update(vote=None, actual=None)
    finally:
        ledger.execute("default", "ALTER TABLE concord_transaction ENABLE TRIGGER USER")

    standing = action_runner.decide(tx.gid, Outcome.ABORTED, reason="it seems to be late")
    assert standing is not None
    assert standing.outcome is Outcome.COMMITTED
    sweep_and_work()
    assert (row(tx.gid).outcome, row(tx.gid).heuristic) == ("committed", "")
    assert amounts() == (90, 110)


def test_vote_after_its_register_holds_no_counts_as_no(place: dict[str, Any]) -> None:
    gid = by_workers(place)
    action_runner.decide(gid, Outcome.ABORTED, reason="given up")
    electorate = store().snapshots([gid])[0].quorum
    work = BranchWork(
        gid=gid,
        seq=1,
        participant="test.b.add",
        using="bank_b",
        mode=lookup("test.b.add").mode,
        form=store().snapshots([gid])[0].branches[0].form,
        args={"cents": 1},
        remaining_ms=10_000,
        quorum=electorate,
    )
    ballot = xa.prepare(work, lookup("test.b.add"))
    standing = action_runner.record_votes(gid, ballot, quorum=electorate)

    assert standing is not None
    assert standing.outcome is Outcome.ABORTED
    sweep_and_work()
    orphans.sweep(min_age_s=0)
    assert (ledger.prepared("bank_b"), ledger.amount("bank_b")) == ([], 100)
