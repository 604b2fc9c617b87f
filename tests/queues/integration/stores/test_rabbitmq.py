"""RabbitMQ queues when connections are cut, or the broker is frozen, restarted or full."""

import secrets
import threading
from collections import Counter
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager, suppress
from functools import partial
from typing import Any

import pytest
from celery import Celery
from django.db import transaction

from coordination import queue, registry
from coordination.connections.rabbitmq import connection
from coordination.connections.rabbitmq.store import ConnectionRole, RabbitMQConnection, Steps
from coordination.exceptions import (
    CoordinationError,
    InvalidArgument,
    NotSupportedByStore,
    OutcomeUnknown,
    QueueFull,
    StaleReceipt,
    StoreUnavailable,
    Unroutable,
)
from coordination.health.probes.broker_check import BrokerConnection
from coordination.health.probes.store_pings import PINGS
from coordination.health.write_rejections import is_write_rejection
from coordination.queues.api import Delivery, Queue
from coordination.queues.outbox.tables import OutboxMessage
from tests.support.connections.losing_proxy import LosingProxy
from tests.support.connections.rabbitmq_node import Node
from tests.support.databases import ALIASES
from tests.support.deadlines import within
from tests.support.queues.consumer_thread import running
from tests.support.queues.consumption import drained, one
from tests.support.waiting import until

pytestmark = pytest.mark.cases(oldest=1, newest="all")

DEADLINE_S = 1.0
QUEUE = "concord.queue."


@contextmanager
def io_thread_blocked(q: Queue) -> Iterator[Callable[[int], None]]:
    """Block the I/O thread. Yield a function that waits until that many calls are queued for it."""
    store = registry.rabbitmq_store("rabbitmq")
    stands, goes_on = threading.Event(), threading.Event()
    q.publish("x")

    def stand_still():
        stands.set()
        goes_on.wait(20)

    store.call_soon(stand_still)
    assert stands.wait(20)
    try:
        yield lambda count: until(lambda: len(store._submitted) == count)
    finally:
        goes_on.set()


def published(q: Queue, numbers: range, stop: threading.Event) -> tuple[set[int], set[int]]:
    """Publish until stopped. Return the confirmed numbers, and those with an unknown outcome."""
    sure, unsure = set[int](), set[int]()
    for number in numbers:
        if stop.is_set():
            break
        try:
            q.publish(number)
        except OutcomeUnknown:
            unsure.add(number)
        except StoreUnavailable:
            stop.wait(0.05)
        else:
            sure.add(number)
    return sure, unsure


def test_concurrent_requests_get_their_own_replies(q: Queue) -> None:
    """The broker can reorder replies: its reply to `basic.consume` may follow the reply to a later
    request.
    """
    name = f"{QUEUE}{q.name}"
    q.publish("x")

    def steps(wire: RabbitMQConnection) -> Steps[tuple[Any, Any]]:
        channel = yield from wire.channel()
        consuming, looking = channel.consume(name, "it"), channel.declare_passive(name)
        answers = (yield consuming), (yield looking)
        yield channel.send_close()
        return answers

    consumer, seen = registry.rabbitmq_store("rabbitmq").run(steps, role=ConnectionRole.CONSUME)
    assert consumer == ["it"]
    assert seen[0] == name


def test_concurrent_stats_does_not_steal_deliveries(q: Queue) -> None:
    """Both calls race to open the queue's first channel."""
    taken: list[Delivery] = []
    callers = [threading.Thread(target=call) for call in (lambda: taken.append(one(q)), q.stats)]
    with io_thread_blocked(q) as asked:
        for count, caller in enumerate(callers, 1):
            caller.start()
            asked(count)
    for caller in callers:
        caller.join()
    (message,) = taken
    message.ack()


def test_requeueing_while_a_consumer_starts_cancels_it(q, monkeypatch):
    """RabbitMQ 3.10 closes the connection if a consumer is cancelled before it is confirmed."""
    # Closing the idle channel would also end a forgotten consumer.
    monkeypatch.setattr("coordination.queues.stores.rabbitmq.delivered_messages.IDLE_S", 120)
    requeue = partial(q.store.requeue_prefetched, q.declared)

    def count_consumers(wire: RabbitMQConnection) -> Steps[int]:
        channel = yield from wire.channel()
        _, _, consumers = yield channel.declare_passive(f"{QUEUE}{q.name}")
        yield channel.send_close()
        return consumers

    q.publish("first")
    one(q).ack()
    requeue()
    store = registry.rabbitmq_store("rabbitmq")
    with ThreadPoolExecutor(2) as pool:
        with io_thread_blocked(q) as asked:
            reserving = pool.submit(one, q)
            asked(1)
            pool.submit(requeue)
            asked(2)
        reserving.result().ack()
    requeue()
    until(lambda: store.run(count_consumers, role=ConnectionRole.CONSUME) == 0)


@pytest.mark.cases(ci=1)
@pytest.mark.parametrize("trouble", ["connections closed", "restart"])
def test_confirmed_messages_survive_connection_loss(q: Queue, node: Node, trouble: str) -> None:
    done: Counter[int] = Counter()
    mutex = threading.Lock()

    def handler(message: Delivery) -> None:
        with mutex:
            done[message.body] += 1

    stop = threading.Event()
    found: list[tuple[set[int], set[int]]] = []
    publisher = threading.Thread(target=lambda: found.append(published(q, range(10**6), stop)))
    with running(q, handler):
        publisher.start()
        until(lambda: len(done) > 20)
        if trouble == "restart":
            node.servers.restart("rabbitmq")
        else:
            node.control("close_all_connections", "a test")
        before = len(done)
        until(lambda: len(done) > before + 20)
        stop.set()
        publisher.join(20)
        ((sure, unsure),) = found
        until(lambda: sure <= set(done))
    assert set(done) <= sure | unsure
    assert q.stats().held == 0


@pytest.mark.alone
def test_frozen_broker_raises_within_the_deadline(
    node: Node, configured: Callable[..., None]
) -> None:
    configured(node.url, DEADLINE_S)
    q = queue(f"test:{secrets.token_hex(4)}", using="rabbitmq")
    q.publish_many(range(3))
    first, second = q.reserve(batch=2, wait=5)
    with node.frozen():
        for call in (lambda: q.publish("x"), q.reserve, q.stats, lambda: q.publish("y")):
            with within(DEADLINE_S), pytest.raises((StoreUnavailable, OutcomeUnknown)):
                call()
        with within(DEADLINE_S):
            first.ack()  # the ack is saved in Redis, so it does not need the broker
        with within(DEADLINE_S):
            second.nack(delay=0)
    bodies: list[Any] = []
    until(lambda: bool(bodies.extend(each.body for each in drained(q))) or {1, 2} <= set(bodies))
    assert 0 not in bodies


def test_lost_confirms_lose_nothing_and_duplicates_are_dropped(
    node: Node, configured: Callable[..., None]
) -> None:
    with LosingProxy(node.port) as proxy:
        configured(node.through(proxy.port))
        q = queue(f"test:{secrets.token_hex(4)}", using="rabbitmq")
        q.publish("warm")
        for number in range(3):
            proxy.lose()
            q.publish(number)  # published again with the same id
        assert proxy.lost == 3
        bodies: list[Any] = [each.body for each in drained(q, at_least=4)]
        until(lambda: bool(bodies.extend(e.body for e in drained(q))) or q.stats().held == 0)
        assert sorted(bodies, key=str) == [0, 1, 2, "warm"]


def test_ack_counts_after_its_connection_is_lost(
    node: Node, configured: Callable[..., None]
) -> None:
    with LosingProxy(node.port) as proxy:
        configured(node.through(proxy.port))
        q = queue(f"test:{secrets.token_hex(4)}", using="rabbitmq")
        q.publish("once")
        message = one(q)
        proxy.lose()
        with pytest.raises(CoordinationError):
            queue(f"test:{secrets.token_hex(4)}", using="rabbitmq").reserve()
            raise StoreUnavailable
        message.ack()
        assert q.reserve(wait=0.5) == []
        assert q.stats().held == 0


def test_late_ack_is_stale_once_another_attempt_started(node: Node, q: Queue) -> None:
    brief = queue(f"{q.name}:brief", using="rabbitmq", visibility=0.05)
    brief.publish("x")
    first = one(brief)
    second = one(brief)
    assert (second.id, second.attempts) == (first.id, 2)
    with pytest.raises(StaleReceipt):
        first.ack()
    second.ack()
    with pytest.raises(StaleReceipt):
        second.ack()
    assert brief.reserve(wait=0.2) == []


@pytest.mark.alone
def test_memory_alarm_blocks_publishing_but_not_acks(
    node: Node, configured: Callable[..., None]
) -> None:
    configured(node.url, DEADLINE_S)
    q = queue(f"test:{secrets.token_hex(4)}", using="rabbitmq")
    q.publish_many(range(5))
    node.control("set_vm_memory_high_watermark", "absolute", "1MB")
    broker = BrokerConnection(Celery(broker=node.url, set_as_current=False))
    pings = broker.ping, lambda: PINGS["rabbitmq"]("rabbitmq")
    try:
        for ping in pings:
            until(lambda ping=ping: is_write_rejection(error_of(ping)), "health sees the alarm")
            assert is_write_rejection(error_of(ping))
        for _ in range(3):
            with within(DEADLINE_S), pytest.raises((StoreUnavailable, OutcomeUnknown)):
                q.publish("more")
        with pytest.raises(StoreUnavailable, match="short of memory"):
            q.publish("more")
        assert {0, 1, 2, 3, 4} <= {each.body for each in drained(q)}
    finally:
        node.control("set_vm_memory_high_watermark", "absolute", "600MB")

    def publishes() -> bool:
        try:
            return bool(q.publish("after"))
        except StoreUnavailable, OutcomeUnknown:
            return False

    until(publishes)
    until(lambda: not any(map(error_of, pings)), "health sees the end of the alarm")
    broker.close()


def error_of(ping: Callable[[], None]) -> str:
    try:
        ping()
    except (StoreUnavailable, OutcomeUnknown) as error:
        return str(error)
    return ""


def test_endless_retries_do_not_reach_the_delivery_limit(
    q: Queue, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(
        "coordination.queues.stores.rabbitmq.topology.REPUBLISH_AFTER_DELIVERIES", 3
    )
    endless = queue(f"{q.name}:endless", using="rabbitmq", dead_letter=None)
    id_ = endless.publish("x", headers={"h": 1})
    for attempt in range(1, 10):
        message = one(endless)
        assert (message.id, message.attempts, message.headers) == (id_, attempt, {"h": 1})
        message.nack(delay=0)
    one(endless).ack()
    assert endless.stats().held == 0


def test_full_queue_rejects_and_full_dead_letter_queue_loses_nothing(
    q: Queue, node: Node, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("coordination.queues.stores.rabbitmq.redelivery.DEAD_LETTER_RETRY_S", 0.2)
    q.publish("x")
    letters = queue(f"{q.name}.dlq", using="rabbitmq")
    letters.publish("fills it")
    node.control(
        "set_policy",
        "--apply-to",
        "queues",
        "full",
        f"^{QUEUE}{q.name}",
        '{"max-length": 1}',
    )
    try:
        for each in (q, letters):
            with pytest.raises(QueueFull):
                for number in range(100):  # the broker enforces the limit slightly late
                    each.publish(number)
        before = letters.stats().ready
        message = one(q)
        message.reject(error="nonsense")
        assert letters.stats().ready == before
    finally:
        node.control("clear_policy", "full")
    monkeypatch.setattr(connection, "REFUSED_S", 0.2)
    until(lambda: message.id not in {e.id for e in drained(q)} and letters.stats().ready > before)
    (letter,) = (each for each in drained(letters) if each.id == message.id)
    assert (letter.body, letter.source, letter.error) == (message.body, q.name, "nonsense")


def test_publish_to_deleted_queue_is_unroutable(q: Queue, node: Node) -> None:
    q.publish("x")
    with node.client() as channel:
        channel.queue_delete(QUEUE + q.name)
    with pytest.raises(Unroutable, match="deleted"):
        q.publish("y")
    assert q.stats().ready == 0  # a consumer recreates the queue
    q.publish("z")
    assert one(q).body == "z"


def test_publisher_recreates_a_deleted_queue(q: Queue, node: Node) -> None:
    q.publish("x")
    with node.client() as channel:
        channel.queue_delete(QUEUE + q.name)
    with pytest.raises(Unroutable, match="deleted"):
        q.publish("y")
    q.publish("z")
    assert one(q).body == "z"


@pytest.mark.parametrize("is_busy", [False, True])
def test_consumer_goes_on_when_its_queue_is_deleted_and_at_once_declared_again(
    q: Queue, node: Node, is_busy: bool
) -> None:
    handled, go_on = set[object](), threading.Event()

    def handle(message: Delivery) -> None:
        handled.add(message.body)
        assert message.body != "long" or go_on.wait(120)

    with running(q, handle, concurrency=2), node.client() as channel:
        try:
            q.publish_many([*range(9), "long" if is_busy else 9])
            until(lambda: len(handled) == 10 and q.stats().in_flight == int(is_busy))
            # Wait for the acks, or RabbitMQ could apply them to the new queue. `stats()` uses
            # their channel, so the broker replies only after it has read them.
            assert q.stats().ready == 0
            channel.queue_delete(QUEUE + q.name)
            until(lambda: q.publish_many(range(10, 20)), retry_on=Unroutable)
            until(lambda: len(handled) == 20)
        finally:
            go_on.set()


def test_deleted_dead_letter_queue_is_recreated(q: Queue, node: Node) -> None:
    letters = queue(f"{q.name}.dlq", using="rabbitmq")
    q.publish_many(["first", "second"])
    one(q).reject()
    until(lambda: q.stats().dead == 1)
    with node.client() as channel:
        channel.queue_delete(QUEUE + letters.name)
    assert q.stats().dead == 0
    with node.client() as channel:
        channel.queue_delete(QUEUE + letters.name)
    one(q).reject(error="nonsense")
    until(lambda: q.stats().dead == 1)
    (letter,) = drained(letters)
    assert (letter.body, letter.source, letter.error) == ("second", q.name, "nonsense")
    with node.client() as channel:
        channel.queue_delete(QUEUE + letters.name)
    assert q.redrive() == 0


def test_deleting_a_queue_does_not_affect_others(q: Queue, node: Node) -> None:
    """The queues share a connection, and a queue that is read in batches has several consumers."""
    q.publish("x")
    in_hand = one(q)
    other = queue(f"{q.name}:other", using="rabbitmq")
    for count in (1, 5, 25):
        assert other.reserve(count) == []
    with node.client() as channel:
        channel.queue_delete(QUEUE + other.name)
    for _ in range(5):
        with suppress(StoreUnavailable):  # the first call may find its channel closed
            other.reserve()
    other.publish("y")
    one(other).ack()
    assert q.reserve(wait=0.2) == []
    in_hand.ack()


def test_stats_of_queue_being_deleted_raises_store_unavailable(q: Queue, node: Node) -> None:
    """The queue is recreated before this process learns that it was deleted."""
    assert q.reserve() == []
    with ThreadPoolExecutor(1) as threads:
        with io_thread_blocked(q) as asked, node.client() as channel:
            channel.queue_delete(QUEUE + q.name)
            channel.queue_declare(QUEUE + q.name, durable=True, auto_delete=False)
            looking = threads.submit(q.stats)
            asked(1)
        with pytest.raises(StoreUnavailable, match="channel is closed"):
            looking.result()


def test_deleted_delay_queue_is_recreated(q: Queue, node: Node) -> None:
    q.publish("x")
    one(q).nack(delay=0.064)
    message = one(q)
    with node.client() as channel:
        channel.queue_delete("concord.delay.64")
    message.nack(delay=0.064)
    assert one(q).attempts == 3


def test_existing_queue_with_other_arguments_is_rejected(q: Queue, node: Node) -> None:
    with node.client() as channel:
        channel.queue_declare(QUEUE + q.name, durable=True, auto_delete=False)
        with pytest.raises(InvalidArgument, match="other arguments"):
            q.publish("x")
        with pytest.raises(InvalidArgument, match="other arguments"):
            q.reserve()
        channel.queue_delete(QUEUE + q.name)
    q.publish("x")
    assert one(q).body == "x"


@pytest.mark.django_db(transaction=True, databases=ALIASES)
def test_message_is_published_on_database_commit(q: Queue) -> None:
    with transaction.atomic():
        id_ = q.publish({"n": 1})
        assert q.stats().held == 0
    message = one(q)
    assert (message.id, message.body) == (id_, {"n": 1})
    message.ack()
    with pytest.raises(RuntimeError), transaction.atomic():
        q.publish("never")
        raise RuntimeError
    assert q.stats().held == 0
    assert not OutboxMessage.objects.exists()


def test_celery_tasks_cannot_reserve(q: Queue) -> None:
    from coordination.queues import tasks

    tasks.publish_message(q.name, "x", op_id="task-1", using="rabbitmq")
    with pytest.raises(NotSupportedByStore, match="concord consume"):
        tasks.reserve_messages(q.name, op_id="task-2", using="rabbitmq")
    one(q).ack()
