"""Bulk operations on Redis move a group as a unit and take few steps."""

import json
from collections.abc import Iterator
from contextlib import contextmanager

from coordination import Message, queue
from coordination.queues.api import Queue
from tests.support.connections.own_redis import OwnRedis
from tests.support.queues.consumption import balanced, drained

STEP = 200


def scripts(own: OwnRedis) -> int:
    with own.client() as client:
        return int(client.info("commandstats")["cmdstat_evalsha"]["calls"])


@contextmanager
def at_most(own: OwnRedis, most: int) -> Iterator[None]:
    """Assert that the block runs at most this many scripts."""
    before = scripts(own)
    yield
    assert scripts(own) - before <= most


def swept(own: OwnRedis, what: str, name: str) -> list[int]:
    """Return the message count of each event of one type."""
    with own.client() as client:
        entries = [
            fields["e"].split("\n", 6)
            for number in range(16)
            for _, fields in client.xrange(f"concord:{{queue-{number}}}:events")
        ]
    told = [json.loads(entry[6]) for entry in entries if entry[:2] == [what, name]]
    return [len(data["ids"]) for data in told]


def grouped(q: Queue, number: int, group: str = "g") -> list[str]:
    ids: list[str] = []
    while number > 0:
        ids += q.publish_many([Message(group, group=group)] * min(1000, number))
        number -= 1000
    return ids


def test_group_is_purged_in_full_steps(own: OwnRedis) -> None:
    q = queue("a")
    grouped(q, 2_000)
    q.publish("alone")
    grouped(q, 300, "h")
    with at_most(own, 2_301 // STEP + 5):
        assert q.purge() == 2_301
    told = swept(own, "message.purged", "a")
    assert sum(told) == 2_301
    assert max(told) <= STEP
    assert len(told) <= 2_301 // STEP + 5
    assert q.stats().held == 0
    balanced(q)


def test_redrive_examines_other_queues_dead_letters_once(own: OwnRedis) -> None:
    other, q = (queue(name, dead_letter="dead") for name in ("other", "mine"))
    for _ in range(2):
        other.publish_many(range(1_000))
    while taken := other.reserve(batch=500):
        other.reject(taken)
    ids = grouped(q, 60)
    while taken := q.reserve():
        q.reject(taken)
    with at_most(own, 2_060 // STEP + 5):
        assert q.redrive() == 60
    assert [each.id for each in drained(q)] == ids
    assert other.stats().dead == 2_000
    for each in (q, other, queue("dead")):
        balanced(each)


def test_moved_group_keeps_order_while_being_consumed(own: OwnRedis) -> None:
    q, to = queue("a"), queue("b")
    assert to.declared.max_length is None
    ids = grouped(q, 700)
    q.publish_many(range(300))
    came: list[str] = []

    def progress(_done: int) -> None:
        came.extend(each.id for each in drained(to) if each.group)
        q.publish("later", group="g")

    moved = q.move("b", progress=progress)
    came += [each.id for each in drained(to) if each.group]
    assert moved == 1_000
    assert came == ids
    assert {each.body for each in drained(q)} == {"later"}
    for each in (q, to):
        balanced(each)


def test_purge_continues_past_an_in_flight_group_head(own: OwnRedis) -> None:
    q = queue("a")
    ids = grouped(q, 450)
    first: list[str] = []

    def progress(_done: int) -> None:
        # Between two steps the group's next message is ready, so a consumer can reserve it.
        if not first:
            (taken,) = q.reserve()
            first.append(taken.id)
            taken.nack(delay=60)

    assert q.purge(progress=progress) >= 448
    assert first[0] in ids
    q.purge()
    assert q.stats().held == 0
    balanced(q)
