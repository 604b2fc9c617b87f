"""Decides what the records of a queue's workers say about the messages that have left it."""

from collections.abc import Sequence
from typing import Final, NamedTuple

from coordination.celery_outbox.core.states import LEASE_S

LEASE_US: Final = LEASE_S * 1_000_000
HOLD_US: Final = 300 * 1_000_000
"""The lease of a message that waits in a worker. It ends early if that worker falls silent."""
WORKER_RETENTION_US: Final = 24 * 3600 * 1_000_000
NEVER: Final = 2**62


class QueueWorker(NamedTuple):
    """What is known of one worker of a queue. Times are microseconds of the database's clock."""

    id: str
    since_us: int
    seen_us: int
    prefetch: int
    """How many messages it can take from the broker without starting them."""
    claims: bool
    """Whether it records the messages that it runs."""
    is_receiving: bool
    """Whether it could take a message, and knows of all that it has taken."""

    def is_silent(self, now_us: int) -> bool:
        """Return whether its lease has ended."""
        return self.seen_us < now_us - LEASE_US


def first_claim_us(workers: Sequence[QueueWorker]) -> int:
    """Return when the first claiming worker began. A worker without Concord may precede it."""
    return min((each.since_us for each in workers if each.claims), default=NEVER)


def unclaimed_until_us(workers: Sequence[QueueWorker]) -> int:
    """Return until when a known worker may have run messages without recording them."""
    return max((each.seen_us + LEASE_US for each in workers if not each.claims), default=0)


def last_crash_us(workers: Sequence[QueueWorker], *, now_us: int) -> int:
    """Return until when a worker may have taken messages that it has not returned, or 0."""
    dead = (each for each in workers if each.prefetch and each.is_silent(now_us))
    return max((each.seen_us + LEASE_US for each in dead), default=0)


def is_served(workers: Sequence[QueueWorker], *, now_us: int) -> bool:
    """Return whether a claiming worker would receive a message that is sent now."""
    return any(each.claims and each.is_receiving and not each.is_silent(now_us) for each in workers)


def unseen_prefetch(workers: Sequence[QueueWorker], *, sent_us: int, now_us: int) -> int:
    """Return how many messages, sent from `sent_us` on, may be with dead or blocked workers."""
    return sum(
        each.prefetch
        for each in workers
        if each.seen_us + LEASE_US >= sent_us and (each.is_silent(now_us) or not each.is_receiving)
    )


def prunable(workers: Sequence[QueueWorker], *, now_us: int) -> list[str]:
    """Return the ids of former workers, except the first that claimed and the last that did not."""
    claiming = sorted((each.since_us, each.id) for each in workers if each.claims)
    others = sorted((each.seen_us, each.id) for each in workers if not each.claims)
    needed = {id_ for _, id_ in claiming[:1] + others[-1:]}
    old = (each.id for each in workers if each.seen_us < now_us - WORKER_RETENTION_US)
    return [id_ for id_ in old if id_ not in needed]
