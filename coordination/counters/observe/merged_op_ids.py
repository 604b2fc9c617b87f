"""Remembers the op ids (idempotency keys) of counter changes that were merged. Does no I/O.

The importer merges consecutive changes of a counter into one event, which keeps only the last op
id. The auditor never sees the others, so the importer itself has to detect their duplicates.
"""

from __future__ import annotations

from collections.abc import Container, Mapping
from dataclasses import dataclass, field
from itertools import islice, takewhile

OpIdKey = tuple[str, str]
"""A counter's name and an op id."""


@dataclass(slots=True)
class _Shard:
    generation: int
    expiries_us: dict[OpIdKey, int] = field(default_factory=dict)
    """When the store forgets each op id, earliest first."""


class MergedOpIds:
    """Remembers the op ids of imported counter changes, to detect a change that was applied twice.

    The importer merges consecutive changes into one event, so the auditor cannot check all their op
    ids. An instance holds at most `capacity` op ids of one store, grouped by event stream (shard).
    """

    def __init__(self, *, capacity: int) -> None:
        self._capacity = capacity
        self._shards: dict[int, _Shard] = {}

    def known(self, shard: int, generation: int) -> Mapping[OpIdKey, int]:
        """Return the op ids remembered for the event stream `shard`, with their expiry times.

        Times are in microseconds. A new `generation` means that the stream has lost events, and
        clears its op ids.
        """
        return self._expiries(shard, generation)

    def add(self, shard: int, generation: int, expiries_us: Mapping[OpIdKey, int]) -> None:
        """Remember op ids, with their expiry times, for the event stream `shard`.

        If that exceeds the capacity, drop the oldest op ids of the stream that has the most.
        """
        known = self._expiries(shard, generation)
        for key in known.keys() & expiries_us.keys():
            del known[key]  # It moves to the end.
        known.update(expiries_us)
        shards = [each.expiries_us for each in self._shards.values()]
        while (excess := sum(map(len, shards)) - self._capacity) > 0:
            largest = max(shards, key=len)
            for key in list(islice(largest, excess)):
                del largest[key]

    def expire(self, shard: int, *, now_us: int) -> None:
        """Drop the op ids of the event stream `shard` that have expired by the time `now_us`.

        The caller must have read the stream up to that time, or a duplicate could be missed.
        """
        if shard not in self._shards:
            return
        known = self._shards[shard].expiries_us
        for key in list(takewhile(lambda key: known[key] <= now_us, known)):
            del known[key]
        if not known:
            del self._shards[shard]  # An emptied dict keeps its table.

    def keep_only(self, shards: Container[int]) -> None:
        """Drop the op ids of every event stream whose number is not in `shards`."""
        self._shards = {number: each for number, each in self._shards.items() if number in shards}

    def _expiries(self, shard: int, generation: int) -> dict[OpIdKey, int]:
        # A store that lost events may have lost op ids too, and may rightly count them again.
        if shard not in self._shards or self._shards[shard].generation != generation:
            self._shards[shard] = _Shard(generation)
        return self._shards[shard].expiries_us
