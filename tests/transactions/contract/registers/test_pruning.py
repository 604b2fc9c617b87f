"""Registers are pruned only for days that have no transaction left."""

import time

import pytest

from coordination import conf, distributed_transaction
from coordination.exceptions import RegisterForgotten
from coordination.kernel.transaction_ids import QuorumSpec
from coordination.transactions.core.types import BranchBallot, Outcome, Vote
from coordination.transactions.registers import paxos_votes, pruner
from tests.support.databases import ALIASES
from tests.support.transactions import ledger

pytestmark = pytest.mark.django_db(transaction=True, databases=ALIASES)

TODAY = int(time.time() // pruner.DAY_S)
GID = "bank-00000000-0000000000000000"
AGED = "UPDATE concord_transaction SET created_at = now() - %s * interval '1 day'"


def voted(days_ago: int) -> QuorumSpec:
    electorate = QuorumSpec(branches=1, period=TODAY - days_ago)
    paxos_votes.propose(GID, electorate, [BranchBallot(seq=1, vote=Vote.YES)])
    return electorate


def begin(days_ago: int) -> None:
    with distributed_transaction("move", protocol="paxos") as tx:
        tx.enlist("test.a.add", cents=1)
    ledger.execute("default", AGED, days_ago)


@pytest.fixture(autouse=True)
def retention(redis_quorum: str) -> int:
    """Set the retention period, in days."""
    return conf.current().transactions.retention_ms // (pruner.DAY_S * 1000)


def test_registers_older_than_the_retention_are_pruned(retention: int) -> None:
    old, young = voted(retention + 10), voted(retention - 1)
    begin(days_ago=0)
    pruner.prune_registers()

    with pytest.raises(RegisterForgotten):
        paxos_votes.read_outcome(GID, old)
    assert paxos_votes.read_outcome(GID, young) is Outcome.COMMITTED


def test_days_with_a_remaining_transaction_are_not_pruned(retention: int) -> None:
    old = voted(retention + 10)
    begin(days_ago=retention + 10)
    pruner.prune_registers()

    assert paxos_votes.read_outcome(GID, old) is Outcome.COMMITTED


def test_retention_applies_when_no_transaction_remains(retention: int) -> None:
    old = voted(retention + 10)
    pruner.prune_registers()

    with pytest.raises(RegisterForgotten):
        paxos_votes.read_outcome(GID, old)


def test_late_write_for_a_pruned_day_is_rejected(retention: int) -> None:
    old = voted(retention + 10)
    pruner.prune_registers()

    with pytest.raises(RegisterForgotten):
        paxos_votes.propose(GID, old, [BranchBallot(seq=1, vote=Vote.YES)])
