"""Decides what the records of a queue's workers say about the messages that have left it."""

from collections import Counter
from collections.abc import Sequence
from enum import StrEnum, auto
from typing import Final, NamedTuple

from coordination.celery_outbox.core.states import LEASE_S

LEASE_US: Final = LEASE_S * 1_000_000
HOLD_US: Final = 300 * 1_000_000
"""The lease of a message that waits in a worker. It ends early if that worker falls silent."""
LATE_US: Final = 6 * 1_000_000
"""A worker that has been silent for this long has missed a report."""
LINGER_US: Final = 300 * 1_000_000
"""How long RabbitMQ may go on delivering to a frozen worker, at Celery's default heartbeat."""
WORKER_RETENTION_US: Final = 24 * 3600 * 1_000_000
NEVER: Final = 2**62
HOSTNAME_MAX: Final = 200
"""How much of its host name a worker's name begins with."""


class RecordKind(StrEnum):
    """The kind of evidence in a row of `concord_celery_worker`."""

    WORKER = auto()
    LOST_CONNECTION = auto()
    """A broken connection of a worker. What it had prefetched is as lost as with a dead worker."""
    LATE_POLL = auto()
    """A worker's poll of Redis whose reply may have been lost, with one message."""
    OUTAGE = auto()
    """A worker has left messages waiting, because it could not reach their database."""
    STRANGER = auto()
    """The workers without Concord, which only Celery's remote control shows. It has no name."""
    SWEEPER = auto()
    """A running sweeper. It has no name."""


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

    name: str = ""
    alive_us: int = 0
    """When it was last seen on any queue. It may have stopped consuming from this one."""
    kind: RecordKind = RecordKind.WORKER

    def is_silent(self, now_us: int) -> bool:
        """Return whether its lease on this queue has ended."""
        return self.seen_us < now_us - LEASE_US

    def is_dead(self, now_us: int) -> bool:
        """Return whether it has fallen silent without returning its messages."""
        return bool(self.prefetch) and max(self.seen_us, self.alive_us) < now_us - LEASE_US


def first_claim_us(workers: Sequence[QueueWorker]) -> int:
    """Return when the first claiming worker began. A worker without Concord may precede it."""
    return min((each.since_us for each in workers if each.claims), default=NEVER)


def unclaimed_until_us(workers: Sequence[QueueWorker]) -> int:
    """Return until when a known worker may have run messages without recording them."""
    return max((each.seen_us + LEASE_US for each in workers if not each.claims), default=0)


def last_crash_us(workers: Sequence[QueueWorker], *, now_us: int) -> int:
    """Return until when a worker may have taken messages that it has not returned, or 0."""
    return max((each.seen_us + LEASE_US for each in workers if each.is_dead(now_us)), default=0)


def last_outage_us(workers: Sequence[QueueWorker]) -> int:
    """Return until when a queue may have dropped messages because a worker had to wait, or 0."""
    outages = (each for each in workers if each.kind is RecordKind.OUTAGE)
    return max((each.seen_us + LEASE_US for each in outages), default=0)


def is_served(workers: Sequence[QueueWorker], *, now_us: int) -> bool:
    """Return whether a claiming worker would receive a message that is sent now."""
    return any(each.claims and each.is_receiving and not each.is_silent(now_us) for each in workers)


def has_worker(workers: Sequence[QueueWorker], *, now_us: int) -> bool:
    """Return whether a claiming worker is alive on the queue, even if it is busy."""
    alive = (each for each in workers if each.claims and not each.is_silent(now_us))
    return any(each.is_receiving or each.prefetch for each in alive)


def dead_prefetch(workers: Sequence[QueueWorker], *, sent_us: int, now_us: int) -> int:
    """Return how many messages that were sent at this time dead workers may have prefetched."""
    dead = (each for each in workers if each.is_dead(now_us))
    return sum(each.prefetch for each in dead if sent_us < each.seen_us + LEASE_US)


def unreported_prefetch(workers: Sequence[QueueWorker], *, now_us: int) -> int:
    """Return how many messages may wait in live workers that are blocked, stopping or late."""
    alive = (each for each in workers if not each.is_silent(now_us))
    return sum(
        each.prefetch for each in alive if not each.is_receiving or each.seen_us < now_us - LATE_US
    )


def has_stranger(workers: Sequence[QueueWorker], hostnames: Sequence[str], *, now_us: int) -> bool:
    """Return whether a queue's consumers, with these host names, include one without a record."""
    processes = (each for each in workers if each.kind is RecordKind.WORKER)
    recorded = [each for each in processes if each.prefetch or not each.is_silent(now_us)]
    return any(
        count > sum(f"{each.name}:".startswith(f"{hostname[:HOSTNAME_MAX]}:") for each in recorded)
        for hostname, count in Counter(hostnames).items()
    )


def prunable(workers: Sequence[QueueWorker], *, now_us: int) -> list[str]:
    """Return the ids of former workers, except those by which old messages are still judged.

    These are the first that claimed, the last that did not, and the last that died.
    """
    old = [each for each in workers if each.seen_us < now_us - WORKER_RETENTION_US]
    claiming = sorted((each.since_us, each.id) for each in workers if each.claims)
    others = sorted((each.seen_us, each.id) for each in workers if not each.claims)
    dead = sorted((each.seen_us, each.id) for each in old if each.is_dead(now_us))
    needed = {id_ for _, id_ in claiming[:1] + others[-1:] + dead[-1:]}
    return [each.id for each in old if each.id not in needed]
