"""Computes how the work of distributed transactions is batched. Does no I/O.

The rules decide how often a process saves its new transactions together in one database commit, and
how many branches (participants' parts) share one Celery message or one commit of their votes.
"""

from collections.abc import Iterator, Mapping, Sequence
from dataclasses import dataclass, replace

COMMITS_PER_DECISION = 4
INTERVAL_MS_MAX = 25
"""Limits the size of messages when participants are slow, so that many workers can share them."""
LATENCIES_AVERAGED = 8
VOTES_MAX = 16


@dataclass(frozen=True, slots=True)
class GroupCommitPacing:
    """How long a process collects its threads' new transactions before storing them in one commit.

    The interval is a quarter of the average time that a transaction takes to be decided. While the
    workers are idle, the interval is negligible. While they have a backlog, the longer interval
    merges many Celery messages into few, and adds little to the caller's total wait.
    """

    latency_ms: float = 0

    def with_latency(self, latency_ms: float) -> GroupCommitPacing:
        """Return a copy whose moving average includes one more measured latency.

        `latency_ms` is how long a caller waited for its transaction to be decided.
        """
        return GroupCommitPacing(
            self.latency_ms + (latency_ms - self.latency_ms) / LATENCIES_AVERAGED
        )

    @property
    def interval_ms(self) -> float:
        """Return the minimum time between two group commits."""
        return min(INTERVAL_MS_MAX, self.latency_ms / COMMITS_PER_DECISION)


@dataclass(frozen=True, slots=True)
class VoteBatchSize:
    """How many transactions' votes a worker records in one commit.

    A prepared transaction keeps its locks until its vote is recorded, so it can block the next
    transaction of the same batch. When that happens, the size restarts at 1.
    """

    size: int = 1

    def grow(self) -> VoteBatchSize:
        """Return a copy with twice the batch size, up to `VOTES_MAX`.

        Called after a full batch of transactions ran without blocking each other.
        """
        return replace(self, size=min(VOTES_MAX, 2 * self.size))

    def reset(self) -> VoteBatchSize:
        """Return a copy with a batch size of 1, after one transaction's locks blocked the
        others.
        """
        return replace(self, size=1)


def pack_messages[Branch](
    branches_by_gid: Mapping[str, Sequence[Branch]], *, size: int
) -> Iterator[dict[str, Sequence[Branch]]]:
    """Split branches, keyed by transaction gid, into messages of at most `size` branches.

    The branches of one transaction stay together, because they vote together, unless there are more
    than `size` of them.
    """
    message: dict[str, Sequence[Branch]] = {}
    free = size
    for gid, branches in branches_by_gid.items():
        for start in range(0, len(branches), size):
            chunk = branches[start : start + size]
            if len(chunk) > free:
                yield message
                message, free = {}, size
            message[gid] = chunk
            free -= len(chunk)
    if message:
        yield message
