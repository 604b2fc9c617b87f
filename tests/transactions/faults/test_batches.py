"""Transactions that share a message stay independent when their worker dies."""

import os
import signal
from collections.abc import Callable, Sequence

import pytest
from django.db import connections

from coordination import distributed_transaction, participant
from coordination.transactions.core.batching import VOTES_MAX, VoteBatchSize
from coordination.transactions.execution import worker
from coordination.transactions.execution.action_runner import ATTEMPTS_MAX
from coordination.transactions.execution.worker_batch import WorkerBatch
from coordination.transactions.participants.context import Context
from coordination.transactions.stores.tables import Branch, Transaction
from tests.support.databases import WITH_LEDGERS
from tests.support.runtime.forked_child import fork, succeeded
from tests.support.transactions import broker, ledger
from tests.support.transactions.crashes.outages import prepared

pytestmark = WITH_LEDGERS

MANY = 5
STEPS = (
    "branch.prepare.before",
    "branch.prepare.after",
    "branch.vote.before",
    "branch.vote.after",
    "branch.finish.before",
    "branch.finish.after",
    "branch.ack.before",
    "branch.ack.after",
)


@participant("bank.batch.a", using="bank_a")
def add(ctx: Context, row: int) -> None:
    ledger.execute("bank_a", "INSERT INTO ledger VALUES (%s, 1)", row)


@participant("bank.batch.b", using="bank_b")
def add_too(ctx: Context, row: int) -> None:
    ledger.execute("bank_b", "INSERT INTO ledger VALUES (%s, 1)", row)


@participant("bank.batch.kills", using="bank_a")
def kills(ctx: Context, row: int) -> None:
    os.kill(os.getpid(), signal.SIGKILL)


def begin(row: int, first: str = "bank.batch.a") -> str:
    tx = distributed_transaction("many", wait=False, deadline=60)
    tx.enlist(first, row=row)
    tx.enlist("bank.batch.b", row=row)
    return tx.submit()


def deliver(gids: Sequence[str], *, redelivered: bool = False) -> None:
    """Deliver one message for all transactions, then any that the worker hands off."""
    asked = [(gid, [1, 2]) for gid in gids]
    broker.clear()
    worker.prepare(*asked[0], asked[1:], redelivered=redelivered)
    while passed_on := broker.messages("bank.prepare"):
        broker.clear()
        for message in passed_on:
            worker.prepare(**message.kwargs)


def outcomes() -> list[tuple[str | None, bool]]:
    """Return each transaction's outcome and whether it has ended, in begin order."""
    found = Transaction.objects.order_by("created_at").values_list("outcome", "ended_at")
    return [(outcome, ended_at is not None) for outcome, ended_at in found]


def rows(using: str) -> list[int]:
    return [
        row for (row,) in ledger.execute(using, "SELECT id FROM ledger WHERE id > 1 ORDER BY 1")
    ]


@pytest.mark.cases(ci=6)
@pytest.mark.parametrize("most", [1, VOTES_MAX], ids=["one by one", "together"])
@pytest.mark.parametrize("step", STEPS)
def test_worker_killed_at_any_step_of_a_batch_loses_and_duplicates_nothing(
    die_at: Callable[..., None], monkeypatch: pytest.MonkeyPatch, step: str, most: int
) -> None:
    monkeypatch.setattr(WorkerBatch, "vote_batch", VoteBatchSize(most))
    gids = [begin(10 + number) for number in range(MANY)]
    die_at(step, lambda: deliver(gids))
    deliver(gids, redelivered=True)
    for gid in gids:
        worker.finish(gid, [1, 2])

    assert outcomes() == [("committed", True)] * MANY
    assert rows("bank_a") == rows("bank_b") == [*range(10, 10 + MANY)]
    assert prepared() == []


def test_only_the_body_that_kills_its_workers_is_abandoned() -> None:
    gids = [begin(10), begin(11, "bank.batch.kills"), begin(12), begin(13)]
    again = False
    while not _survives(gids, redelivered=again):
        again = True

    assert [outcome for outcome, _ in outcomes()] == ["committed", "aborted", *["committed"] * 2]
    assert rows("bank_a") == rows("bank_b") == [10, 12, 13]
    attempts = dict(Branch.objects.filter(seq=1).values_list("transaction", "attempts"))
    assert attempts.pop(gids[1]) == ATTEMPTS_MAX + 1
    # Once with the crashing body, once after it, and once more if a slow machine handed them off.
    assert max(attempts[gid] for gid in gids[2:]) <= 3


def _survives(gids: Sequence[str], *, redelivered: bool) -> bool:
    """Return whether a worker survives the message."""

    def child() -> bool:
        deliver(gids, redelivered=redelivered)
        return True

    connections.close_all()
    return succeeded(fork(child))
