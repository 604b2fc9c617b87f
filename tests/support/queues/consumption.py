"""Functions that reserve, drain and check queues in tests."""

from coordination.queues.api import Delivery, Queue

DEADLINE_S = 20.0
"""Long enough for a busy machine, and shorter than the default lease."""


def one(q: Queue) -> Delivery:
    """Wait for the next message and return it."""
    (message,) = q.reserve(wait=DEADLINE_S)
    return message


def drained(q: Queue, *, at_least: int = 0) -> list[Delivery]:
    """Reserve and ack every ready message, and return them. Wait for the first `at_least`."""
    found: list[Delivery] = []
    while taken := q.reserve(batch=100, wait=DEADLINE_S if len(found) < at_least else 0):
        q.ack(taken)
        found += taken
    return found


def balanced(q: Queue) -> None:
    """Assert that every message that entered the queue is accounted for."""
    stats = q.stats()
    if (totals := stats.totals) is None:
        return
    came = totals.published + totals.moved_in + totals.redriven
    went = totals.acked + totals.dead + totals.expired + totals.purged + totals.moved_out
    assert came == went + stats.held, stats
