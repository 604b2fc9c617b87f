"""Reads counters' current values from PostgreSQL, for the auditor to compare with their events.

Unlike the events of other stores, PostgreSQL's need not be imported into the event log.
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence

from coordination.counters.core.types import CounterReading, TombstoneReading
from coordination.counters.stores.event_source import CounterShardKey
from coordination.counters.stores.postgresql.store import PostgresCounterStore

READ = """
SELECT name, shard, value, version, concord_counter_is_deleted(name) FROM concord_counter
WHERE name = ANY (string_to_array(%s, E'\\n'))
"""


class PostgresCounterStateReader:
    """Reads counters' current values from PostgreSQL. Implements `CounterStateReader`."""

    def __init__(self, counters: PostgresCounterStore) -> None:
        self.alias = counters.alias
        self._counters = counters

    def states(self, cells: Sequence[CounterShardKey]) -> Mapping[CounterShardKey, CounterReading]:
        """Return the value and version of every shard of the counters in `cells`, in one query."""
        names = "\n".join(sorted({cell.name for cell in cells}))
        readings = {}
        for name, shard, value, version, is_deleted in self._counters.run(READ, (names,)):
            reading_class = TombstoneReading if is_deleted else CounterReading
            readings[CounterShardKey(name, shard)] = reading_class(value, version)
        return readings
