"""A process that uses more queues than RabbitMQ allows it channels."""

from collections.abc import Iterator

import pytest

from coordination import queue
from coordination.exceptions import StoreUnavailable
from coordination.queues.api import Queue
from tests.support.connections.rabbitmq_node import Node
from tests.support.queues.consumption import one
from tests.support.waiting import until

pytestmark = pytest.mark.cases(oldest="all", newest="all")

CHANNEL_MAX = 5


@pytest.fixture
def few_channels(node: Node) -> Iterator[None]:
    """Lower channel_max for the connections that this test opens."""
    node.control("eval", f"application:set_env(rabbit, channel_max, {CHANNEL_MAX}).")
    yield
    node.control("eval", "application:set_env(rabbit, channel_max, 2047).")


def test_more_queues_are_counted_than_there_are_channels(few_channels: None, q: Queue) -> None:
    several = [queue(f"{q.name}:{number}", using="rabbitmq") for number in range(CHANNEL_MAX + 1)]
    several[0].publish("x")
    assert [each.stats().ready for each in several] == [1, *[0] * CHANNEL_MAX]


def test_running_out_of_channels_raises_and_loses_no_message(few_channels: None, q: Queue) -> None:
    several = [queue(f"{q.name}:{number}", using="rabbitmq") for number in range(CHANNEL_MAX)]
    q.publish("x")
    unacked = one(q)
    with pytest.raises(StoreUnavailable, match=f"all {CHANNEL_MAX} channels are in use"):
        for each in several:
            each.reserve()
    unacked.ack()
    assert q.reserve(wait=0.1) == []


def test_idle_queue_releases_its_channel(
    few_channels: None, q: Queue, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("coordination.queues.stores.rabbitmq.delivered_messages.IDLE_S", 0.1)

    several = [queue(f"{q.name}:{number}", using="rabbitmq") for number in range(CHANNEL_MAX + 1)]

    def reserve_from_all() -> bool:
        try:
            while several:
                several[-1].reserve()
                several.pop()
        except StoreUnavailable:
            return False
        return True

    until(reserve_from_all)
