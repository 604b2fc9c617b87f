"""Messages for a pruned transaction do not repeat its publications or additions."""

import pytest

from coordination import distributed_transaction, participant
from coordination.exceptions import TransactionAborted
from coordination.transactions.execution import worker
from coordination.transactions.participants.context import Context
from coordination.transactions.recovery import open_holds
from coordination.transactions.stores.tables import Barrier, Transaction
from tests.support.databases import ALIASES
from tests.support.transactions.effects import Effect, prepared
from tests.support.transactions.retention import age, forget, judge

pytestmark = pytest.mark.django_db(transaction=True, databases=ALIASES)


@participant("test.effects.refuse.again", using="bank_a")
def refuse(ctx: Context) -> None:
    ctx.vote_no("asked to refuse")


@pytest.mark.cases(ci=1)
@pytest.mark.parametrize("outcome", ["committed", "aborted"])
def test_message_for_a_pruned_transaction_neither_adds_nor_publishes(
    effect: Effect, outcome: str
) -> None:
    tx = distributed_transaction("sale", deadline=30)
    effect.enlist(tx)
    if outcome == "aborted":
        tx.enlist("test.effects.refuse.again")
    tx.submit()
    assert tx.result(until="applied") == outcome
    judge()
    age()
    seen = effect.seen()
    forget()

    assert Transaction.objects.count() == Barrier.objects.count() == 0
    for task in (worker.prepare, worker.finish):
        for seqs in ([1], [2], [1, 2]):
            assert task(tx.gid, seqs) == "unknown"
    assert (effect.seen(), seen) == (seen, 1 if outcome == "committed" else 0)
    assert not [each for each in open_holds.list_holds()[0] if each.gid == tx.gid]


def test_transaction_with_a_hold_is_not_pruned(held: Effect) -> None:
    """An unfinished transaction keeps its hold, and other writers stay rejected."""
    work = held.work(node="bank")
    prepared(work)
    age()
    forget()

    assert Barrier.objects.using(work.using).count() == 1
    with pytest.raises(TransactionAborted), distributed_transaction("sale") as tx:
        held.enlist(tx)
