"""Lists and removes the tombstones of deleted counters in PostgreSQL."""

import json
from collections.abc import Iterator, Sequence

from coordination.counters.stores.postgresql.store import PostgresCounterStore
from coordination.counters.stores.tombstones import PAGE_TOMBSTONES, Tombstone

EXPIRED = """
SELECT name, CASE WHEN concord_counter_is_deleted(name) THEN version ELSE 0 END, at_us
FROM concord_counter_tombstone
WHERE at_us > %s AND at_us <= (SELECT concord_now_us() - %s::bigint * 1000)
ORDER BY at_us LIMIT %s
"""
REMOVE = """
SELECT key FROM json_each_text(%s::json) WHERE concord_counter_remove(%s, key, value::bigint)
"""


class PostgresCounterTombstones:
    """Implements `CounterTombstones` for PostgreSQL. `remove` joins the caller's transaction."""

    def __init__(self, counters: PostgresCounterStore) -> None:
        self.alias = counters.alias
        self._counters = counters

    def expired(self, age_ms: int) -> Iterator[Sequence[Tombstone]]:
        after_us = 0
        while rows := self._counters.run(EXPIRED, (after_us, age_ms, PAGE_TOMBSTONES)):
            yield [Tombstone(name, version) for name, version, _ in rows]
            after_us = rows[-1][-1]

    def remove(self, tombstones: Sequence[Tombstone]) -> list[str]:
        versions = {tombstone.name: tombstone.version for tombstone in tombstones}
        removed = self._counters.run(REMOVE, (json.dumps(versions), self.alias))
        return [name for (name,) in removed]
