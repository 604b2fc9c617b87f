"""Run sagas through workers, and assert the invariants that hold after any crash."""

from collections.abc import Callable, Iterator
from contextlib import contextmanager
from typing import Any

from django.conf import settings as django_settings
from django.test import override_settings

from coordination.transactions import tasks
from coordination.transactions.api import DistributedTransaction
from coordination.transactions.participants import breakers
from coordination.transactions.recovery import sweeper
from coordination.transactions.stores.tables import Branch, Transaction
from tests.support.transactions import broker, saga_steps
from tests.support.transactions.ledger import execute, prepared
from tests.support.transactions.saga_steps import ALIASES, journal

DUE = "UPDATE concord_transaction SET next_at = now() - interval '1 second' WHERE ended_at IS NULL"
EXPIRED = f"{DUE} AND outcome IS NULL"
EXPIRED = EXPIRED.replace("SET", "SET deadline_at = now() - interval '1 second',")
EXPIRED_LEASES = "UPDATE concord_barrier SET at = at - interval '1 hour' WHERE reason = 'suspect'"
"""Skips the time in which a suspected attempt of an external step could show that it is alive."""

TASKS: dict[str, Callable[..., Any]] = {
    "bank.prepare": tasks.prepare_branches,
    "bank.finish": tasks.finish_branches,
}


@contextmanager
def by_workers(
    *, branches_per_message: int = 64, participants: str = "test.saga.*"
) -> Iterator[None]:
    """Route the steps that match a space-separated pattern to a worker."""
    ours = django_settings.COORDINATION
    routes = {
        "PARTICIPANTS": [(pattern, ours["NODE"]) for pattern in participants.split()],
        "TRANSACTIONS": ours["TRANSACTIONS"] | {"BRANCHES_PER_MESSAGE": branches_per_message},
    }
    with override_settings(COORDINATION=django_settings.COORDINATION | routes):
        yield


def taken() -> list[tuple[str, dict[str, Any]]]:
    """Remove and return the messages for this node's workers, each with its queue."""
    found = [(queue, each.kwargs) for queue in TASKS for each in broker.messages(queue)]
    with broker.queues() as client:
        for queue, _ in found:  # a message that has arrived since must stay
            client.rpop(queue)
    return found


def deliver(messages: list[tuple[str, dict[str, Any]]]) -> None:
    for queue, kwargs in messages:
        TASKS[queue](**kwargs)


def work_off() -> None:
    """Deliver every queued message twice, until the queues are empty."""
    while messages := taken():
        for message in messages:
            deliver([message, message])


def sweep_until_it_ended(gid: str) -> Transaction:
    """Run the sweeper and the workers until the saga has ended."""
    for _ in range(8):
        execute("default", DUE)
        execute("default", "UPDATE concord_branch SET next_at = NULL")
        breakers.clear()
        sweeper.sweep_once()
        work_off()
        row = Transaction.objects.get(gid=gid)
        if row.ended_at is not None:
            return row
    raise AssertionError(list(Branch.objects.filter(transaction=gid).values()))


def enlist_three(tx: DistributedTransaction, *, refuse: bool = False) -> None:
    """Enlist three steps in three databases that move money and preserve the total."""
    tx.enlist("test.saga.a", step="1", cents=-10)
    tx.enlist("test.saga.b", step="2", cents=4)
    tx.enlist("test.saga.home", step="3", cents=6, refuse=refuse)


def enlist_pivot(tx: DistributedTransaction) -> None:
    """Enlist a step, the pivot and a step after the pivot."""
    tx.enlist("test.saga.a", step="1", cents=-10)
    tx.enlist("test.saga.ship_b", pivot=True, step="2", cents=4)
    tx.enlist("test.saga.ship_a", step="3", cents=6)


def assert_all_or_nothing(row: Transaction) -> None:
    """Assert that each step ran once and in order, and was undone in reverse after an abort."""
    told = journal()
    done = [word.removeprefix("action ") for word in told if word.startswith("action")]
    undone = [word.removeprefix("compensate ") for word in told if word.startswith("compensate")]
    assert done == ["1", "2", "3"][: len(done)]
    assert told == [f"action {step}" for step in done] + [f"compensate {step}" for step in undone]
    if row.outcome == "committed":
        assert (len(done), undone) == (3, [])
    else:
        assert undone == done[::-1]
    assert saga_steps.total() == 300
    assert row.heuristic == ""
    assert [prepared(using) for using in ALIASES] == [[], [], []]
