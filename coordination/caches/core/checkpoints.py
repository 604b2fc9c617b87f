"""Decides which local copies a process may read after a hand-over, such as getting a lock."""

import math
from collections.abc import Mapping, Sequence
from dataclasses import dataclass, replace
from typing import Final

from coordination.caches.core.types import NEVER, LocalCopy


@dataclass(frozen=True, slots=True)
class Checkpoint:
    """What one reply of Redis, requested after a hand-over, proves about the local copies.

    A reader takes the checkpoint before it takes a copy. The other order could pair an old copy
    with a checkpoint that was made after the copy's replacement.
    """

    hand_over: object
    """The process's latest hand-over mark when the request was sent."""
    sent_at: float
    awaited: Mapping[int, float]
    """For each shard with changes that the process has not received: the last one's number."""

    def covers(self, copy: LocalCopy) -> bool:
        """Return whether the copy reflects every write that had finished at the hand-over."""
        number = self.awaited.get(copy.shard)
        return number is None or copy.number >= number or copy.since > self.sent_at

    def after_change(self, shard: int, number: int) -> Checkpoint:
        """Return the checkpoint for copies that reflect the shard's changes up to `number`."""
        if number < self.awaited.get(shard, math.inf):
            return self
        return replace(self, awaited={s: n for s, n in self.awaited.items() if s != shard})


UNCHECKED: Final = Checkpoint(None, NEVER, {})


def awaited_changes(
    *, in_redis: Sequence[int], received_before: Sequence[int], received: Sequence[int]
) -> dict[int, float]:
    """Compare the shards' sequence numbers, and return `Checkpoint.awaited`.

    `received_before` has the process's numbers from before Redis was asked. If Redis has a lower
    one, it was flushed or has evicted the counter, and no notification can settle that shard.
    """
    awaited: dict[int, float] = {}
    for shard, number in enumerate(in_redis):
        if number < received_before[shard]:
            awaited[shard] = math.inf
        elif number > received[shard]:
            awaited[shard] = number
    return awaited
