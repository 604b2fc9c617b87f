"""The async API has the same guarantees and never blocks the event loop."""

import asyncio
import threading
from collections.abc import Iterator

import pytest
from django.db import connections

from coordination import aread_fence, distributed_transaction, participant
from coordination.exceptions import InvalidArgument, OutcomeUnknown, TransactionAborted
from coordination.transactions.api import DistributedTransaction
from coordination.transactions.client import aio
from coordination.transactions.execution import worker
from coordination.transactions.messaging.outcome_mailbox import process_mailbox
from coordination.transactions.stores.tables import Transaction
from tests.support.databases import ALIASES
from tests.support.runtime.forked_child import fork, succeeded
from tests.support.threads import disconnected
from tests.support.transactions import broker, ledger
from tests.support.waiting import until

pytestmark = pytest.mark.django_db(transaction=True, databases=ALIASES)

go = threading.Event()


@participant("test.async.waits", using="bank_a")
def waits(ctx: object) -> None:
    assert go.wait(20)
    ledger.execute("bank_a", "UPDATE ledger SET amount = amount + 1 WHERE id = 1")


@participant("test.async.row", using="bank_a")
def insert(ctx: object, number: int) -> None:
    ledger.execute("bank_a", "INSERT INTO ledger VALUES (%s, 0)", number)


@participant("test.async.other-row", using="bank_b")
def insert_other(ctx: object, number: int) -> None:
    ledger.execute("bank_b", "INSERT INTO ledger VALUES (%s, 0)", number)


@pytest.fixture(autouse=True)
def _none_goes(ledgers: None) -> Iterator[None]:
    go.clear()
    yield
    disconnect_threads()


def disconnect_threads() -> None:
    """Close the connections of the async API's pool threads, with one task per thread."""
    pool = aio._threads.executor("all")
    together = threading.Barrier(pool._max_workers)

    def close() -> None:
        together.wait(20)
        connections.close_all()

    closing = [pool.submit(close) for _ in range(pool._max_workers)]
    for each in closing:
        each.result(20)


async def rows() -> list[Transaction]:
    return await aio.in_thread(lambda: list(Transaction.objects.all()))


async def test_leaving_the_block_waits_for_the_decision() -> None:
    async with distributed_transaction("move") as tx:
        tx.enlist("test.a.add", cents=-10)
        tx.enlist("test.b.add", cents=10)

    assert await tx.aresult("applied", wait=0) == "committed"
    assert [row.outcome for row in await rows()] == ["committed"]


async def test_an_abort_is_raised_with_its_reason() -> None:
    with pytest.raises(TransactionAborted, match="insufficient funds"):
        async with distributed_transaction("move") as tx:
            tx.enlist("test.a.add", cents=-500)
            tx.enlist("test.b.add", cents=500)

    assert await tx.aresult(wait=0) == "aborted"


async def test_blocking_calls_are_rejected_in_an_event_loop() -> None:
    with pytest.raises(InvalidArgument, match="use `async with`, or await asubmit"):
        with distributed_transaction("move") as tx:
            tx.enlist("test.a.add", cents=-10)
    with pytest.raises(InvalidArgument, match=r"use await aresult\(\)"):
        tx.result()

    assert await rows() == []


async def test_an_exception_in_the_block_sends_nothing() -> None:
    with pytest.raises(KeyError):
        async with distributed_transaction("move") as tx:
            tx.enlist("test.a.add", cents=1)
            raise KeyError

    with pytest.raises(InvalidArgument, match="closed"):
        await tx.asubmit()
    assert await rows() == []


async def test_running_participant_does_not_block_the_event_loop() -> None:
    tx = distributed_transaction("slow")
    tx.enlist("test.async.waits")
    submitted = asyncio.create_task(tx.asubmit())
    await asyncio.sleep(0)  # the body can end only because the loop goes on to the next line
    go.set()

    assert await submitted == tx.gid
    assert await tx.aresult() == "committed"


async def test_concurrent_transactions_are_independent() -> None:
    async def one(number: int) -> str:
        async with distributed_transaction("many") as tx:
            tx.enlist("test.async.row", number=number)
            tx.enlist("test.async.other-row", number=number)
        return await tx.aresult("applied")

    outcomes = await asyncio.gather(*(one(number) for number in range(10, 50)))

    assert outcomes == ["committed"] * 40
    stored = await rows()
    assert {row.ended_at is not None for row in stored} == {True}
    assert len(stored) == 40


async def test_workers_decision_wakes_the_async_waiter() -> None:
    tx = distributed_transaction("routed")
    tx.enlist("bank.a.deposit", account=2, cents=1)
    await tx.asubmit()
    heard = asyncio.create_task(tx.aresult(wait=10))

    def work() -> None:
        for message in broker.messages("bank.prepare"):
            worker.prepare(**message.kwargs)

    await asyncio.to_thread(disconnected, work)

    assert await heard == "aborted"  # there is no such account


async def test_repeated_call_from_another_process_learns_the_outcome_soon(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    """The deciding process notifies only the process that began the transaction."""
    monkeypatch.setattr(process_mailbox(), "_poll_ms", 30_000)

    def call() -> DistributedTransaction:
        tx = distributed_transaction("routed", key="once", deadline=60)
        tx.enlist("bank.a.deposit", account=2, cents=1)
        tx.enlist("bank.b.deposit", account=2, cents=1)
        return tx

    def repeat(again: DistributedTransaction) -> None:
        with again:
            pass

    async def arepeat(again: DistributedTransaction) -> None:
        async with again:
            pass

    first, second, third = call(), call(), call()
    await first.asubmit()
    elsewhere = Transaction.objects.filter(gid=first.gid)
    await aio.in_thread(lambda: elsewhere.update(mailbox="of another process"))
    second_ends = asyncio.to_thread(disconnected, lambda: repeat(second))
    both = asyncio.gather(second_ends, arepeat(third), return_exceptions=True)
    await asyncio.to_thread(
        until,
        lambda: not (second._driver.draft.is_open or third._driver.draft.is_open),
        "both wait",
    )
    await aio.in_thread(first.cancel)

    async with asyncio.timeout(15):
        assert [type(error) for error in await both] == [TransactionAborted] * 2


async def test_waiters_occupy_no_threads() -> None:
    routed = distributed_transaction("routed")
    routed.enlist("bank.a.deposit", account=2, cents=1)
    routed.enlist("bank.b.deposit", account=2, cents=1)
    await routed.asubmit()
    for_decision = [asyncio.create_task(routed.aresult(wait=60)) for _ in range(20)]
    for_the_end = [asyncio.create_task(routed.aresult("applied", wait=60)) for _ in range(20)]
    await asyncio.sleep(0)

    async with asyncio.timeout(30), distributed_transaction("move") as tx:
        tx.enlist("test.a.add", cents=-10)

    assert not any(wait.done() for wait in (*for_decision, *for_the_end))
    await aio.in_thread(routed.cancel)
    assert await asyncio.gather(*for_decision) == ["aborted"] * 20
    for wait in for_the_end:
        wait.cancel()


def test_a_forked_child_has_threads_of_its_own() -> None:
    """An application server may use asyncio before it forks its workers."""

    async def works() -> bool:
        return await asyncio.wait_for(aio.in_thread(lambda: True), 2)

    disconnect_threads()  # which starts them all
    assert succeeded(fork(lambda: asyncio.run(works())))


async def test_wait_timeout_raises_outcome_unknown() -> None:
    tx = distributed_transaction("routed")
    tx.enlist("bank.a.deposit", account=2, cents=1)
    await tx.asubmit()

    with pytest.raises(OutcomeUnknown, match=tx.gid):
        await tx.aresult(wait=0.05)


def test_read_fence_can_be_awaited() -> None:
    async def main() -> None:
        async with distributed_transaction("one") as tx:
            tx.enlist("test.async.row", number=7)
        await aread_fence("bank_a")

    asyncio.run(main())

    assert ledger.execute("bank_a", "SELECT count(*) FROM ledger WHERE id = 7") == [(1,)]
