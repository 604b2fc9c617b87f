"""Decides what it means that messages have left a queue without starting."""

from collections.abc import Sequence
from typing import Final, NamedTuple

from coordination.celery_outbox.core.states import LEASE_S

LEASE_US: Final = LEASE_S * 1_000_000
PURGE_SIZE: Final = 100
"""More unexplained losses than this, at once in one queue, are taken for a purge."""
PURGE_TAIL_US: Final = 3 * LEASE_US
"""For how long further losses belong to a purge. Its newest messages become due last."""
OVERTAKEN_US: Final = 5_000_000
"""How much later a started message must have been saved, to show that an earlier one is gone."""
FORGET_WORKER_US: Final = 24 * 3600 * 1_000_000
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


def claimed_since_us(workers: Sequence[QueueWorker]) -> int:
    """Return the time from which every message that was sent has reached a claiming worker."""
    first_claim = min((each.since_us for each in workers if each.claims), default=NEVER)
    return max([first_claim, *(each.seen_us + LEASE_US for each in workers if not each.claims)])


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


def is_purge(*, unexplained: int, unseen: int, has_just_held: bool) -> bool:
    """Return whether messages that no loss of the broker explains were removed on purpose."""
    return has_just_held or unexplained - unseen > PURGE_SIZE


def forgettable(workers: Sequence[QueueWorker], *, now_us: int) -> list[str]:
    """Return the ids of a queue's former workers, except those that `claimed_since_us` needs."""
    claiming = sorted((each.since_us, each.id) for each in workers if each.claims)
    others = sorted((each.seen_us, each.id) for each in workers if not each.claims)
    needed = {id_ for _, id_ in claiming[:1] + others[-1:]}
    old = (each.id for each in workers if each.seen_us < now_us - FORGET_WORKER_US)
    return [id_ for id_ in old if id_ not in needed]
