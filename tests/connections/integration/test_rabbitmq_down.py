"""Queues that are down or unresponsive.

In RabbitMQ 3.10 a queue can lose its leader after many deletions at once, or wait for its nodes.
"""

import secrets
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import AbstractContextManager, contextmanager

import pytest

from coordination import queue, registry
from coordination.connections.rabbitmq.store import (
    AmqpReply,
    ConnectionKey,
    ConnectionRole,
    RabbitMQConnection,
    RabbitMQLost,
    Steps,
)
from coordination.exceptions import CoordinationError, OutcomeUnknown, StoreUnavailable
from coordination.queues.api import Queue
from coordination.queues.observe.records import QueueRecord
from coordination.queues.observe.sampler import QueueSampler
from tests.support.connections.rabbitmq_node import Node
from tests.support.databases import ALIASES
from tests.support.queues.consumption import one
from tests.support.waiting import until

pytestmark = pytest.mark.cases(newest="all")


@pytest.fixture
def q(node: Node, configured: Callable[..., None]) -> Queue:
    configured(node.url, 1)
    return queue(f"test:{secrets.token_hex(4)}", using="rabbitmq")


@contextmanager
def leader(node: Node, q: Queue, *, before: str, after: str) -> Iterator[None]:
    """Evaluate an Erlang call on the queue's leader before the block, and another after it."""
    server = f'{{list_to_atom("%2F_concord.queue.{q.name}"), node()}}'
    node.control("eval", before.format(server))
    try:
        yield
    finally:
        node.control("eval", after.format(server))


def down(node: Node, q: Queue) -> AbstractContextManager[None]:
    stop, restart = (f"ra:{verb}_server(quorum_queues, {{}})." for verb in ("stop", "restart"))
    return leader(node, q, before=stop, after=restart)


def silent(node: Node, q: Queue) -> AbstractContextManager[None]:
    return leader(node, q, before="sys:suspend({}).", after="sys:resume({}).")


def connection(role: ConnectionRole) -> RabbitMQConnection:
    """Return the role's shared connection, after one pass of the I/O thread's loop."""

    def steps(current: RabbitMQConnection) -> Steps[RabbitMQConnection]:
        yield from ()
        return current

    return registry.rabbitmq_store("rabbitmq").run(steps, role=role)


def test_queue_that_is_down_is_not_reported_as_full(node: Node, q: Queue) -> None:
    q.publish("x")
    with down(node, q):
        with pytest.raises(CoordinationError):  # the server first waits for the leader
            q.publish("y")
        with pytest.raises(StoreUnavailable, match=rf"{q.name}.* down"):
            q.publish("z")


def test_queue_that_is_down_is_not_reported_as_empty(node: Node, q: Queue) -> None:
    dead_letters = queue(f"{q.name}.dlq", using="rabbitmq")
    q.publish("x")
    dead_letters.publish("y")
    calls: list[tuple[Queue, list[Callable[[], object]]]] = [
        (q, [q.stats, q.purge]),
        (dead_letters, [q.stats, q.redrive]),
    ]
    for stopped, operations in calls:
        with down(node, stopped):
            for call in (*operations, *operations):
                with pytest.raises(StoreUnavailable, match=stopped.name):
                    call()
    stats = q.stats()
    assert (stats.ready, stats.dead) == (1, 1)
    assert q.purge() == 1
    assert (q.stats().ready, q.purge()) == (0, 0)


@pytest.mark.django_db(transaction=True, databases=ALIASES)
def test_queue_that_is_down_does_not_block_sampling_of_others(
    node: Node, configured: Callable[..., None]
) -> None:
    configured(node.url, 1, alias="watched")  # a store with only these two queues
    first, second = (queue(f"test:{secrets.token_hex(4)}:{n}", using="watched") for n in (1, 2))
    for each in (first, second):
        each.publish("x")
    sampler = QueueSampler("default", ["watched"])

    def sampled() -> set[str]:
        sampler.step()
        return set(QueueRecord.objects.values_list("name", flat=True))

    with down(node, first):
        until(lambda: second.name in sampled())
        assert first.name not in sampled()
    until(lambda: first.name in sampled())


def test_consuming_from_a_queue_that_is_down_disrupts_others_only_once(
    node: Node, q: Queue
) -> None:
    """RabbitMQ closes the whole connection that consumes from a queue that is down."""
    q.publish("x")
    other = queue(f"{q.name}:other", using="rabbitmq")
    other.publish_many(["first", "second"])
    with down(node, q):
        with pytest.raises(StoreUnavailable):
            q.reserve()
        unacked, before = one(other), connection(ConnectionRole.CONSUME)
        for _ in range(3):
            with pytest.raises(StoreUnavailable, match=f"{q.name}.* is down"):
                q.stats()
            with pytest.raises(StoreUnavailable, match=f"{q.name}.* is down"):
                q.reserve()
        assert connection(ConnectionRole.CONSUME) is before
        unacked.ack()
        one(other).ack()
    one(q).ack()
    assert other.stats().held == 0


def test_unresponsive_server_does_not_mark_a_queue_as_suspect(node: Node, q: Queue) -> None:
    both = [q, queue(f"{q.name}:other", using="rabbitmq")]
    for each in both:
        each.publish_many(["first", "second"])
        one(each).ack()
    store = registry.rabbitmq_store("rabbitmq")
    with node.frozen():
        # Let the I/O thread read the frames from before the freeze. If it read one during a call,
        # the server would look alive and the queue would be blamed.
        for _ in range(2):
            connection(ConnectionRole.CONSUME)
        for each in both:
            with pytest.raises(CoordinationError):
                each.reserve(batch=2)
    node.control("close_all_connections", "a test")
    assert not store._suspect_queues
    # A call that is sent on a connection which the server is closing also blames its queue.
    until(lambda: not store._connections)
    unacked = [one(each) for each in both]
    # The server's list of connections would include those of other clients.
    assert list(store._connections) == [ConnectionKey(ConnectionRole.CONSUME)]
    for message in unacked:
        message.ack()


def test_publishing_to_a_frozen_queue_delays_others_only_once(node: Node, q: Queue) -> None:
    """A RabbitMQ channel waits up to a minute for a frozen queue before it handles later
    messages.
    """
    other = queue(f"{q.name}:other", using="rabbitmq")
    q.publish("x")
    other.publish(0)
    node.control("close_all_connections", "a test")
    with silent(node, q), ThreadPoolExecutor(1) as threads:
        with pytest.raises(OutcomeUnknown):
            q.publish("y")
        for _ in range(2):
            failing = threads.submit(q.publish, "z")
            while not failing.done():
                other.publish(1)
            with pytest.raises(OutcomeUnknown):
                failing.result()
    q.publish("after")
    assert one(q).body == "x"


def open_channel_after(q, pause):
    """Open a channel on the queue's own connection, after a reply that comes from elsewhere.

    `stats()` does so: it first asks the consumer's channel, which may be on the shared connection.
    """
    store = registry.rabbitmq_store("rabbitmq")
    key = ConnectionKey(ConnectionRole.CONSUME, q.name)
    store._suspect_queues.add(key)

    def steps(current):
        reply = AmqpReply()
        store.call_soon(lambda: pause(store, key))
        store.call_soon(reply.resolve)
        yield reply
        return (yield from current.channel()).open

    return store.run(steps, role=key.role, queue=q.name, mutates=False, deadline_ms=10_000)


def test_dedicated_connection_is_closed_only_after_its_call_has_ended(q):
    assert open_channel_after(q, lambda store, _: store._drop_idle())

    until(lambda: not any(key.queue for key in [*registry.rabbitmq_store("rabbitmq")._connections]))


def test_call_that_goes_on_after_its_connection_was_lost_reports_the_loss(q):
    with pytest.raises(StoreUnavailable, match="the connection is closed"):
        open_channel_after(q, lambda store, key: store._drop(key, RabbitMQLost("a test")))
