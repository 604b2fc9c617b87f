"""How Redis stores the results of callers' op ids."""

import pytest

from coordination import Message, queue
from coordination.exceptions import InvalidArgument
from coordination.queues import tasks
from coordination.queues.client import op_ids
from coordination.queues.stores.redis.keys import shard_of, shard_prefix
from tests.support.connections.own_redis import OwnRedis
from tests.support.queues.consumption import one

PREFIX = shard_prefix(shard_of("a"))
RELEASED_RESULT = "ok\nc2c0abf0690f8a0caf14fca8"
"""What 0.1.0 saved for `publish("x", op_id=...)`."""


def result_key(op_id: str) -> str:
    return f"{PREFIX}answer:1:a:{op_ids.derive('publish', op_id, queue='a', store='redis')}"


def test_op_id_takes_at_most_60_bytes(own: OwnRedis) -> None:
    q, count = queue("a"), 500
    messages = [Message(number, priority=number % 2) for number in range(count)]
    ids = [q.publish_many([each], op_id=f"order-{each.body}") for each in messages]
    with own.client() as client:
        keys = [*client.scan_iter("*}:results*"), *client.scan_iter("*}:answer:*")]
        assert sum(client.memory_usage(key, samples=0) for key in keys) <= 60 * count

    assert [q.publish_many([each], op_id=f"order-{each.body}") for each in messages] == ids
    assert q.stats().ready == count


def test_op_id_of_an_ack_needs_no_key_of_its_own(own: OwnRedis) -> None:
    q = queue("a")
    q.publish("x")
    receipt = one(q).receipt
    for _ in range(2):
        assert tasks.ack_messages("a", [receipt], op_id="task-1") == {"settled": 1}

    with own.client() as client:
        assert all(client.ttl(key) <= 60 for key in client.scan_iter("*}:answer:*"))


def test_op_id_of_the_first_release_is_honoured(own: OwnRedis) -> None:
    q = queue("a")
    own.client().set(result_key("order-7"), RELEASED_RESULT)

    q.publish("x", op_id="order-7")
    with pytest.raises(InvalidArgument, match="op_id"):
        q.publish("y", op_id="order-7")
    assert q.stats().ready == 0
