"""`Queue.run` processes each message once, renews its lease, and drains on shutdown."""

import logging
import signal
import threading
from collections.abc import Callable
from itertools import count
from typing import Any

import pytest

from coordination import queue
from coordination.exceptions import InvalidArgument, OutcomeUnknown, StoreUnavailable
from coordination.queues.api import Delivery, Queue
from coordination.queues.core.types import Capability, ReserveResult
from tests.support.queues.consumer_thread import running
from tests.support.queues.consumption import DEADLINE_S, balanced, one
from tests.support.waiting import pass_time, until

pytestmark = pytest.mark.cases(newest="rabbitmq")


@pytest.mark.guarantee(name="delivery")
@pytest.mark.cases(ci=2)
def test_message_is_acked_if_handler_returns_and_retried_if_it_raises(q: Queue) -> None:
    done: list[tuple[int, int]] = []

    def handler(message: Delivery) -> None:
        if message.body == 1 and message.attempts == 1:
            message.nack(delay=0, error="the handler may settle it itself")
            return
        if message.body == 2 and message.attempts == 1:
            raise ValueError("not yet")
        done.append((message.body, message.attempts))

    q.publish_many(range(4))
    with running(q, handler):
        until(lambda: len(done) == 4 and q.stats().held == 0)
    assert sorted(done) == [(0, 1), (1, 2), (2, 2), (3, 1)]
    balanced(q)


@pytest.mark.cases(ci=1)
def test_reserves_no_more_than_concurrency(q: Queue) -> None:
    begun, go_on = threading.Semaphore(0), threading.Event()

    def handler(message: Delivery) -> None:
        begun.release()
        assert go_on.wait(DEADLINE_S)

    q.publish_many(range(10))
    with running(q, handler, concurrency=3):
        for _ in range(3):
            assert begun.acquire(timeout=DEADLINE_S)
        stats = q.stats()
        assert (stats.in_flight, stats.ready) == (3, 7)
        go_on.set()
        until(lambda: q.stats().held == 0)
    balanced(q)


def test_running_handlers_finish_before_shutdown(q: Queue) -> None:
    begun, go_on = threading.Event(), threading.Event()

    def handler(message: Delivery) -> None:
        begun.set()
        assert go_on.wait(DEADLINE_S)

    q.publish_many(range(3))
    with running(q, handler, concurrency=1) as stop:
        assert begun.wait(DEADLINE_S)
        stop.set()
        go_on.set()
    stats = q.stats()
    assert (stats.in_flight, stats.ready) == (0, 2)
    assert one(q).attempts == 1
    balanced(q)


@pytest.mark.cases(ci=1)
@pytest.mark.needs(Capability.EXTEND)
def test_lease_is_renewed_while_handler_runs(made: Callable[..., Queue]) -> None:
    q = made(visibility=2)
    seen: list[int] = []

    def handler(message: Delivery) -> None:
        seen.append(message.attempts)
        pass_time(3)

    q.publish("long")
    with running(q, handler):
        until(lambda: bool(seen) and q.stats().held == 0)
    assert seen == [1]
    balanced(q)


@pytest.mark.cases(ci=2)
def test_always_failing_handler_dead_letters_the_message(
    made: Callable[..., Queue], using: str
) -> None:
    q = made(max_attempts=2)
    other = threading.Event()

    def handler(message: Delivery) -> None:
        if message.body == "poison":
            raise RuntimeError("boom")
        other.set()

    q.publish_many(["poison", "fine"])
    with running(q, handler):
        until(lambda: q.stats().dead == 1)
        assert other.wait(DEADLINE_S)
    letter = one(queue(f"{q.name}.dlq", using=using))
    assert (letter.body, letter.error) == ("poison", "RuntimeError: boom")
    balanced(q)


@pytest.mark.cases(ci=1)
@pytest.mark.needs(Capability.EXTEND)
def test_message_whose_lease_expired_runs_alone(made: Callable[..., Queue]) -> None:
    q = made(visibility=0.3)
    q.publish("suspect")
    one(q)  # never settled
    q.redeclare(visibility=60)
    q.publish_many(range(6))
    at_once: list[int] = []
    active: set[object] = set()
    mutex = threading.Lock()

    def handler(message: Delivery) -> None:
        with mutex:
            active.add(message.body)
        pass_time(0.05)
        with mutex:
            if message.suspect or "suspect" in active:
                at_once.append(len(active))
            active.discard(message.body)

    with running(q, handler):
        until(lambda: q.stats().held == 0)
    assert set(at_once) <= {1}
    balanced(q)


@pytest.mark.cases(ci=1)
def test_system_exit_in_handler_is_a_failed_attempt(q: Queue) -> None:
    seen: list[int] = []

    def handler(message: Delivery) -> None:
        seen.append(message.attempts)
        if message.attempts == 1:
            raise SystemExit("over")

    q.publish("x")
    with running(q, handler):
        # RabbitMQ's counts can miss a message that moves between two states.
        until(lambda: len(seen) > 1 and q.stats().held == 0)
    assert seen == [1, 2]
    balanced(q)


class Unprintable(Exception):
    def __str__(self) -> str:
        raise RuntimeError("no words")


@pytest.mark.cases(ci=2)
@pytest.mark.parametrize(
    ("error", "told"),
    [
        (Unprintable(), "Unprintable: str() of the error raised"),
        (ValueError("half \ud800"), "half ?"),
    ],
)
def test_unprintable_exception_is_a_failed_attempt(
    made: Callable[..., Queue],
    using: str,
    error: Exception,
    told: str,
    caplog: pytest.LogCaptureFixture,
) -> None:
    # pytest-xdist cannot transmit a log record with a lone surrogate.
    caplog.set_level(logging.CRITICAL, logger="coordination.queues.client.consumer")
    q = made(max_attempts=1)

    def handler(_: Delivery) -> None:
        raise error

    q.publish("x")
    with running(q, handler):
        until(lambda: q.stats().dead == 1)
    assert told in one(queue(f"{q.name}.dlq", using=using)).error


@pytest.mark.cases(ci=1)
def test_handler_returning_a_coroutine_fails(made: Callable[..., Queue], using: str) -> None:
    q = made(max_attempts=1)

    async def work(_: Delivery) -> None:
        raise AssertionError

    q.publish("x")
    with running(q, lambda message: work(message)):  # noqa: PLW0108  not seen to be async
        until(lambda: q.stats().dead == 1)
    assert "async_to_sync" in one(queue(f"{q.name}.dlq", using=using)).error


def test_conflicting_declaration_raises_instead_of_retrying(
    made: Callable[..., Queue],
) -> None:
    made(max_attempts=3).publish("x")
    with pytest.raises(InvalidArgument, match="max_attempts=3, not 4"):
        made(max_attempts=4).run(print, stop=threading.Event())
    assert one(made()).attempts == 1


@pytest.mark.cases(ci=1)
@pytest.mark.needs(Capability.REPEATABLE_STEPS)  # RabbitMQ keeps retry state in this process
def test_message_reserved_during_outage_is_processed_afterwards(
    made: Callable[..., Queue], monkeypatch: pytest.MonkeyPatch
) -> None:
    q = made(max_attempts=1)
    q.publish("x")
    reserve, calls = q.store.reserve, count(1)

    def troubled(*args: Any, **given: Any) -> ReserveResult:
        call = next(calls)
        if call in (2, 3):
            raise StoreUnavailable("It does not answer yet.")
        found = reserve(*args, **given)
        if call == 1:
            raise OutcomeUnknown("The answer was lost.")
        return found

    monkeypatch.setattr(q.store, "reserve", troubled)
    done: list[object] = []
    with running(q, lambda message: done.append(message.attempts)):
        until(lambda: bool(done))
    assert done == [1]


@pytest.mark.cases(ci=1)
def test_message_processed_during_outage_is_acked_afterwards(
    made: Callable[..., Queue], monkeypatch: pytest.MonkeyPatch
) -> None:
    q = made(max_attempts=1, visibility=0.3)
    q.publish("x")
    settle, begun = q.store.settle, threading.Event()

    def away(*_args: Any, **_given: Any) -> Any:
        raise StoreUnavailable("It does not answer.")

    monkeypatch.setattr(q.store, "extend", away)
    monkeypatch.setattr(q.store, "settle", away)
    with running(q, lambda _message: begun.set(), concurrency=1):
        assert begun.wait(DEADLINE_S)
        pass_time(1)  # far longer than the lease
        monkeypatch.setattr(q.store, "settle", settle)
        until(lambda: q.stats().held == 0)
    assert q.stats().dead == 0


@pytest.mark.cases(ci=1)
def test_shutdown_completes_when_settling_keeps_failing(
    made: Callable[..., Queue], monkeypatch: pytest.MonkeyPatch
) -> None:
    """The lease is still renewed while the ack is retried, which must not prolong the shutdown."""
    q = made(visibility=0.3)
    q.publish("x")
    begun = threading.Event()

    def refused(*_args: Any, **_given: Any) -> Any:
        raise StoreUnavailable("It takes no settlements.")

    monkeypatch.setattr(q.store, "settle", refused)
    with running(q, lambda _message: begun.set()):
        assert begun.wait(DEADLINE_S)


@pytest.mark.cases(ci=1)
def test_message_waiting_to_run_alone_is_not_started_after_stop(made: Callable[..., Queue]) -> None:
    q = made(visibility=0.3)
    q.publish("suspect")
    one(q)  # never settled
    q.redeclare(visibility=60)
    pass_time(0.4)
    begun, stop = list[object](), threading.Event()
    q.publish("first", **({"priority": 9} if Capability.PRIORITY in q.store.capabilities else {}))

    def handler(message: Delivery) -> None:
        begun.append(message.body)
        stop.set()
        # Give the consumer time to reserve the message whose lease expired. That message must run
        # alone, so it waits for this handler.
        pass_time(0.2)

    q.run(handler, concurrency=4, stop=stop)
    assert len(begun) == 1
    assert q.stats().in_flight == 0


@pytest.mark.cases(ci=2)
def test_sigterm_stops_consumer_and_restores_signal_handler(q: Queue) -> None:
    before = signal.getsignal(signal.SIGTERM)
    done: list[object] = []

    def handler(message: Delivery) -> None:
        done.append(message.body)
        signal.raise_signal(signal.SIGTERM)

    q.publish("x")
    q.run(handler)
    assert done == ["x"]
    assert signal.getsignal(signal.SIGTERM) is before
    assert q.stats().held == 0


def test_invalid_concurrency_is_rejected(q: Queue) -> None:
    with pytest.raises(InvalidArgument, match="concurrency"):
        q.run(print, concurrency=-1)
