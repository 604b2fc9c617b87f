"""`Queue.run` reserves and acks in batches, without changing what happens to each message."""

import os
import signal
import threading
from collections.abc import Callable
from pathlib import Path
from typing import Any

import pytest

from coordination import Message, queue
from coordination.exceptions import StoreUnavailable
from coordination.queues.api import Delivery, Queue
from coordination.queues.client import consumer
from coordination.queues.core import prefetch_rules
from coordination.queues.core.types import Capability, SettleAction, Settlement
from coordination.queues.stores.protocol import PrefetchingStore
from tests.support.queues import agents
from tests.support.queues.consumer_thread import running
from tests.support.queues.consumption import DEADLINE_S, balanced, drained, one
from tests.support.queues.store_calls import QueueCallLog
from tests.support.waiting import pass_time, until

pytestmark = pytest.mark.cases(newest="rabbitmq")

HOLD_S = consumer.HOLD_S


@pytest.fixture(autouse=True)
def _every_handler_is_fast(monkeypatch: pytest.MonkeyPatch) -> None:
    """Make the batch sizes independent of the machine's load."""
    monkeypatch.setattr(prefetch_rules, "PREFETCH_WORK_S", 1000)
    monkeypatch.setattr(consumer, "HOLD_S", DEADLINE_S)


@pytest.fixture
def calls(q: Queue, monkeypatch: pytest.MonkeyPatch) -> QueueCallLog:
    return QueueCallLog(q, monkeypatch)


def run_until(q: Queue, handler: Callable[[Delivery], object], *, calls: int) -> None:
    """Run one handler at a time, and stop the consumer from inside the last call."""
    seen, stop = list[str](), threading.Event()

    def counting(message: Delivery) -> None:
        seen.append(message.id)
        if len(seen) == calls:
            stop.set()
        handler(message)

    q.run(counting, concurrency=1, stop=stop)
    assert len(seen) == calls


@pytest.mark.cases(ci=2)
def test_fast_handler_gets_batches_in_order(q: Queue, calls: QueueCallLog) -> None:
    done: list[int] = []
    q.publish_many(range(300))
    # Stop only after the last ack. A stop during a batch sends the acks so far in an extra call.
    with running(q, lambda message: done.append(message.body), concurrency=1):
        until(lambda: len(done) == 300 and not calls.held())
    assert done == list(range(300))
    assert max(len(calls.settled), len(calls.reserved)) < 60
    assert max(map(len, calls.reserved)) <= 64
    assert q.stats().held == 0
    balanced(q)


@pytest.mark.cases(ci=2)
def test_threads_ack_their_batch_in_one_call(
    q: Queue, calls: QueueCallLog, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(prefetch_rules, "SHARED_ACK_S", DEADLINE_S)
    all_started = threading.Barrier(4)

    def handler(message: Delivery) -> None:
        all_started.wait(DEADLINE_S)
        pass_time(0.02 * message.body)

    q.publish_many(range(4))
    with running(q, handler, concurrency=4):
        until(lambda: q.stats().held == 0)
    assert len(calls.settled) <= len(calls.reserved)
    balanced(q)


@pytest.mark.cases(ci=2)
def test_messages_that_finish_during_an_ack_share_the_next_call(q, monkeypatch):
    monkeypatch.setattr(prefetch_rules, "SHARED_ACK_S", 0)
    monkeypatch.setattr(prefetch_rules, "PREFETCH_WORK_S", 0)
    is_acking, sizes, finished = threading.Event(), [], []
    settle = q.store.settle

    def slow_settle(declared, batch, **options):
        sizes.append(len(batch))
        is_acking.set()
        until(lambda: len(finished) == 16)
        pass_time(0.2)
        return settle(declared, batch, **options)

    def handle(message):
        assert message.body == 0 or is_acking.wait(DEADLINE_S)
        pass_time(message.body * 0.005)
        finished.append(message.body)

    monkeypatch.setattr(q.store, "settle", slow_settle)
    q.publish_many(range(16))
    with running(q, handle, concurrency=16):
        until(lambda: q.stats().held == 0)

    assert sum(sizes) == 16
    assert len(sizes) <= 5


@pytest.mark.cases(ci=2)
def test_slow_handler_holds_back_no_ack_of_its_batch(q: Queue) -> None:
    go_on = threading.Event()
    q.publish_many(range(4))
    with running(q, lambda message: message.body or go_on.wait(2 * DEADLINE_S), concurrency=4):
        try:
            until(lambda: q.stats().held == 1)
        finally:
            go_on.set()
    balanced(q)


@pytest.mark.cases(ci=2)
def test_slow_handler_gets_one_message_at_a_time(
    q: Queue, calls: QueueCallLog, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(prefetch_rules, "PREFETCH_WORK_S", 0.005)
    q.publish_many(range(5))
    run_until(q, lambda _: pass_time(0.01), calls=5)
    assert [len(each) for each in calls.reserved] == [1] * 5


def test_slow_message_in_a_fast_stream_holds_back_no_other(
    q: Queue, calls: QueueCallLog, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(consumer, "HOLD_S", HOLD_S)
    done, slow, go_on = list[int](), threading.Event(), threading.Event()

    def handler(message: Delivery) -> None:
        done.append(message.body)
        if message.body > 10 and calls.is_inside_batch(message):
            slow.set()
            assert go_on.wait(2 * DEADLINE_S)

    q.publish_many(range(100))
    with running(q, handler, concurrency=1):
        try:
            assert slow.wait(DEADLINE_S)
            until(lambda: len(calls.held()) == 1)
            until(lambda: q.stats().ready == 100 - len(done))
            rest = drained(q, at_least=100 - len(done))
        finally:
            go_on.set()
    assert done + [each.body for each in rest] == list(range(100))
    assert {each.attempts for each in rest} == {1}
    assert q.stats().held == 0
    balanced(q)


def test_stop_releases_prefetched_messages_without_an_attempt(q: Queue) -> None:
    q.publish_many(range(40))
    run_until(q, lambda _: None, calls=14)
    assert q.stats().in_flight == 0
    rest = drained(q, at_least=26)
    assert [(each.body, each.attempts) for each in rest] == [(n, 1) for n in range(14, 40)]
    balanced(q)


@pytest.mark.cases(ci=2)
def test_failure_or_own_settlement_affects_only_its_message(q: Queue, using: str) -> None:
    seen: list[tuple[int, int]] = []

    def handler(message: Delivery) -> None:
        seen.append((message.body, message.attempts))
        if message.body == 13:
            message.ack()
        elif message.body == 14:
            message.reject()
        elif message.body == 15 and message.attempts == 1:
            raise ValueError

    q.publish_many(range(30))
    run_until(q, handler, calls=31)
    assert sorted(seen) == sorted([(15, 2), *((n, 1) for n in range(30))])
    assert q.stats().held == 0
    assert one(queue(f"{q.name}.dlq", using=using)).body == 14
    balanced(q)


@pytest.mark.cases(ci=2)
@pytest.mark.needs(Capability.GROUPS)
def test_groups_stay_in_order(q: Queue) -> None:
    done: list[int] = []
    q.publish_many(Message(n, group=n % 12) for n in range(96))
    with running(q, lambda message: done.append(message.body)):
        until(lambda: q.stats().held == 0)
    for group in range(12):
        assert [n for n in done if n % 12 == group] == list(range(group, 96, 12))


@pytest.mark.cases(ci=1)
@pytest.mark.needs(Capability.EXPIRY)
def test_message_that_could_expire_while_waiting_is_not_prefetched(
    q: Queue, calls: QueueCallLog, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(consumer, "HOLD_S", 7200)
    held: list[int] = []
    q.publish_many(Message(n, expires=3600) for n in range(6))
    run_until(q, lambda _: held.append(len(calls.held())), calls=6)
    assert held == [1] * 6


@pytest.mark.cases(ci=1)
@pytest.mark.needs(Capability.EXPIRY)
def test_message_does_not_start_if_its_lease_expired_during_a_release(
    made: Callable[..., Queue], monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(consumer, "HOLD_S", 7200)
    q = made(visibility=0.5)
    settle, here, elsewhere = q.store.settle, list[int](), list[int]()

    def unreachable(*_args: Any, **_options: Any) -> None:
        raise StoreUnavailable("It does not answer.")

    def slow_release(declared: Any, batch: list[Settlement], **options: Any) -> list[bool]:
        if batch[0].action is SettleAction.RELEASE and not elsewhere:
            redelivered = one(q)
            elsewhere.append(redelivered.body)
            redelivered.ack()
        return settle(declared, batch, **options)

    monkeypatch.setattr(q.store, "extend", unreachable)
    monkeypatch.setattr(q.store, "settle", slow_release)
    q.publish_many(Message(n, expires=3600) for n in range(3))
    run_until(q, lambda message: here.append(message.body), calls=2)
    assert sorted(here + elsewhere) == [0, 1, 2]


@pytest.mark.cases(ci=1)
def test_last_attempt_is_not_held_while_another_handler_runs(
    made: Callable[..., Queue], monkeypatch: pytest.MonkeyPatch
) -> None:
    q = made(max_attempts=2)
    q.publish_many(range(24))
    for message in [one(q) for _ in range(24)]:
        failed = message.body in (8, 9, 20)
        q.store.settle(
            q.declared,
            [Settlement(message.receipt, SettleAction.RETRY if failed else SettleAction.RELEASE)],
            op=f"prepare{message.body}",
            result_ttl_ms=1000,
        )
    calls, exposed, attempts = QueueCallLog(q, monkeypatch), list[str](), list[int]()

    def handler(message: Delivery) -> None:
        attempts.append(message.attempts)
        exposed.extend(m.id for m in calls.held() if m.attempts == 2 and m.id != message.id)

    run_until(q, handler, calls=24)
    assert exposed == []
    assert sorted(attempts) == [1] * 21 + [2] * 3


@pytest.mark.cases(ci=2)
@pytest.mark.parametrize("max_attempts", [1, 2])
def test_crash_dead_letters_only_the_message_that_caused_it(
    made: Callable[..., Queue], using: str, tmp_path: Path, max_attempts: int
) -> None:
    q = made(max_attempts=max_attempts, visibility=1.5)
    q.publish_many(range(20))

    def work(log: agents.AgentLog) -> None:
        def handler(message: Delivery) -> None:
            if message.body == 14:
                os.kill(os.getpid(), signal.SIGKILL)
            log.line("done", str(message.body))

        made().run(handler, concurrency=1)

    for _ in range(max_attempts):
        assert agents.start(tmp_path / "log", work).wait() == -signal.SIGKILL
    survivor = agents.start(tmp_path / "log", work)
    try:
        dead = one(queue(f"{q.name}.dlq", using=using))
        until(lambda: len(set(survivor.logged("done"))) == 19)
    finally:
        survivor.kill()
    assert dead.body == 14
    assert dead.queue.reserve() == []


@pytest.mark.cases(ci=2)
def test_next_batch_is_reserved_while_one_runs_and_released_at_a_stop(
    made: Callable[..., Queue], monkeypatch: pytest.MonkeyPatch
) -> None:
    q = made(dead_letter=None)
    if isinstance(q.store, PrefetchingStore):
        pytest.skip("The broker sends the next batch ahead by itself.")
    calls = QueueCallLog(q, monkeypatch)
    done, stop, was_ahead = list[int](), threading.Event(), threading.Event()

    def stop_once_a_later_batch_is_reserved(message: Delivery) -> None:
        try:
            until(lambda: message.receipt not in [each.receipt for each in calls.reserved[-1]])
            was_ahead.set()
        finally:
            stop.set()

    def handler(message: Delivery) -> None:
        done.append(message.body)
        if message.body > 100 and calls.is_inside_batch(message):
            stop_once_a_later_batch_is_reserved(message)

    q.publish_many(range(400))
    q.run(handler, concurrency=1, stop=stop)

    assert was_ahead.is_set()
    rest = drained(q, at_least=400 - len(done))
    assert done + [each.body for each in rest] == list(range(400))
    assert {each.attempts for each in rest} == {1}
    balanced(q)


@pytest.mark.cases(ci=1)
def test_nothing_is_reserved_ahead_if_a_crash_could_dead_letter_it(
    q: Queue, calls: QueueCallLog
) -> None:
    is_in_latest = list[bool]()

    def handler(message: Delivery) -> None:
        if message.body > 100 and not is_in_latest and calls.is_inside_batch(message):
            pass_time(0.2)
            is_in_latest.append(message.receipt in [each.receipt for each in calls.reserved[-1]])

    q.publish_many(range(300))
    run_until(q, handler, calls=200)
    assert is_in_latest == [True]


@pytest.mark.cases(ci=1)
def test_kill_during_a_backlog_repeats_no_more_than_the_limit(
    made: Callable[..., Queue], tmp_path: Path
) -> None:
    q = made(visibility=2, dead_letter=None)
    q.publish_many(range(600))

    def work(log: agents.AgentLog) -> None:
        def handler(message: Delivery) -> None:
            if message.body == 300:
                pass_time(0.3)  # for the consumer to reserve all that it may
                os.kill(os.getpid(), signal.SIGKILL)
            log.line("done", str(message.body))

        made().run(handler, concurrency=1)

    killed = agents.start(tmp_path / "log", work)
    assert killed.wait() == -signal.SIGKILL

    done = set(map(int, killed.logged("done")))
    rest = drained(q, at_least=q.stats().held)
    assert done | {each.body for each in rest} == set(range(600))
    assert 1 <= sum(each.attempts == 2 for each in rest) <= 1 + 128


@pytest.mark.cases(ci=1)
def test_unsent_acks_hold_back_further_batches(
    q: Queue, calls: QueueCallLog, monkeypatch: pytest.MonkeyPatch
) -> None:
    settle, held, failures = q.store.settle, list[int](), list[int]()

    def unreliable(*args: Any, **options: Any) -> list[bool]:
        if len(held) > 200 and len(failures) < 6:
            failures.append(1)
            raise StoreUnavailable("It does not answer.")
        return settle(*args, **options)

    monkeypatch.setattr(q.store, "settle", unreliable)
    q.publish_many(range(600))
    with running(q, lambda _: held.append(len(calls.held())), concurrency=8):
        until(lambda: len(held) == 600)
    assert max(held) <= 8 + 128
    assert q.stats().held == 0
