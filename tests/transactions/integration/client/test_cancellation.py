"""A cancelled or interrupted caller leaves no transaction that can still commit."""

import asyncio
import signal
import threading
from collections.abc import Callable, Iterator
from functools import partial

import pytest
from billiard.exceptions import SoftTimeLimitExceeded

from coordination import distributed_transaction
from coordination.transactions.api import DistributedTransaction
from coordination.transactions.client.outcome_waiter import OutcomeWaiter
from coordination.transactions.messaging.outcome_mailbox import process_mailbox
from tests.support.databases import ALIASES, WITH_LEDGERS
from tests.support.transactions import broker, ledger
from tests.support.transactions.interrupted_callers import alone, beside, pivot, step
from tests.support.transactions.recovery import row, work_off
from tests.support.transactions.saga_steps import hooks
from tests.support.waiting import until

pytestmark = WITH_LEDGERS


@pytest.fixture(autouse=True)
def _no_hooks() -> Iterator[None]:
    yield
    hooks.clear()


async def leave(tx: DistributedTransaction) -> None:
    async with tx:
        pass


def cancel_twice(tx: DistributedTransaction, when: Callable[[], object], go: Callable[[], object]):
    async def main() -> None:
        task = asyncio.create_task(leave(tx))
        await asyncio.to_thread(until, when)
        for _ in range(2):
            task.cancel()
            await asyncio.sleep(0)
        go()
        with pytest.raises(asyncio.CancelledError):
            await task

    asyncio.run(main())


def in_workers(protocol: str, *parts: str) -> DistributedTransaction:
    tx = distributed_transaction("routed", protocol=protocol, deadline=60, key=protocol)
    for part in parts:
        tx.enlist(f"bank.{part}.deposit", account=2, cents=1)
    return tx


@pytest.mark.parametrize("begun", [alone, beside, step, pivot])
@pytest.mark.parametrize("name", ["xa", "tcc"])
def test_cancellation_during_a_body_aborts_before_it_propagates(
    begun: Callable[[str], DistributedTransaction], name: str
) -> None:
    inside, go = threading.Event(), threading.Event()

    def stand_still():
        inside.set()
        go.wait(20)

    hooks["stop"] = stand_still
    tx = begun(f"test.stopped.{name}")

    cancel_twice(tx, inside.is_set, go.set)

    assert (row(tx.gid).outcome, row(tx.gid).ended_at is not None) == ("aborted", True)
    assert [ledger.amount(using) for using in ALIASES] == [100, 100, 100]


@pytest.mark.parametrize(
    ("protocol", "parts"), [("2pc", "a"), ("2pc", "ab"), ("3pc", "ab"), ("saga", "ab")]
)
def test_cancellation_during_the_wait_for_workers_aborts(protocol: str, parts: str) -> None:
    tx = in_workers(protocol, *parts)

    cancel_twice(tx, partial(broker.messages, "bank.prepare"), lambda: None)

    assert row(tx.gid).outcome == "aborted"
    work_off()
    assert row(tx.gid).reason.endswith("its caller was stopped by CancelledError")


def test_signal_during_the_wait_for_workers_aborts(monkeypatch: pytest.MonkeyPatch) -> None:
    def on_signal(*_: object) -> None:
        raise SoftTimeLimitExceeded

    def poll(_: OutcomeWaiter) -> None:
        monkeypatch.undo()
        signal.raise_signal(signal.SIGUSR2)

    monkeypatch.setattr(process_mailbox(), "_poll_ms", 10)
    monkeypatch.setattr(OutcomeWaiter, "poll", poll)
    previous = signal.signal(signal.SIGUSR2, on_signal)
    try:
        with pytest.raises(SoftTimeLimitExceeded), in_workers("2pc", "a", "b") as tx:
            pass
    finally:
        signal.signal(signal.SIGUSR2, previous)

    assert row(tx.gid).outcome == "aborted"
