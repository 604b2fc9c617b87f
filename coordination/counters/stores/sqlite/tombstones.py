"""Lists and removes the tombstones of deleted counters in SQLite."""

import sqlite3
from collections.abc import Iterator, Sequence

from coordination.connections.sqlite.django_file import DjangoFile
from coordination.counters.stores.tombstones import PAGE_TOMBSTONES, Tombstone, unobserved_age_ms
from coordination.runtime import clock

EXPIRED = """
SELECT t.name, coalesce(c.version, 0), t.at_us
FROM concord_counter_tombstone t LEFT JOIN concord_counter c USING (name, version)
WHERE t.at_us > ? AND t.at_us <= ? ORDER BY t.at_us LIMIT ?
"""
DELETE_COUNTER = """
DELETE FROM concord_counter AS c WHERE name = ? AND version = ?
    AND version = (SELECT version FROM concord_counter_tombstone WHERE name = c.name)
"""
DELETE_TOMBSTONE = """
DELETE FROM concord_counter_tombstone AS t WHERE name = ?
    AND NOT EXISTS (SELECT 1 FROM concord_counter WHERE name = t.name AND version = t.version)
"""


class SqliteCounterTombstones:
    """Implements `CounterTombstones` for SQLite."""

    def __init__(self, file: DjangoFile, *, alias: str, deadline_ms: int) -> None:
        self.alias = alias
        self._file = file
        self._deadline_ms = deadline_ms

    def expired(self, age_ms: int) -> Iterator[Sequence[Tombstone]]:
        after_us = 0
        while True:
            with self._file.reading(self._deadline_ms) as raw:
                rows = _expired_rows(raw, age_ms, after_us=after_us)
            if not rows:
                return
            yield [Tombstone(name, version) for name, version, _ in rows]
            after_us = rows[-1][-1]

    def remove(self, tombstones: Sequence[Tombstone]) -> list[str]:
        with self._file.transaction(self._deadline_ms) as raw:
            return [name for name, version, _ in tombstones if _remove(raw, name, version)]


def remove_unobserved(raw: sqlite3.Connection) -> None:
    """Remove a page of the tombstones that no observer has removed, in a writer's transaction."""
    for name, version, _ in _expired_rows(raw, unobserved_age_ms(), after_us=0):
        _remove(raw, name, version)


def _expired_rows(
    raw: sqlite3.Connection, age_ms: int, *, after_us: int
) -> list[tuple[str, int, int]]:
    until_us = clock.time_ns() // 1_000 - age_ms * 1_000
    return raw.execute(EXPIRED, (after_us, until_us, PAGE_TOMBSTONES)).fetchall()


def _remove(raw: sqlite3.Connection, name: str, version: int) -> bool:
    was_removed = raw.execute(DELETE_COUNTER, (name, version)).rowcount > 0
    raw.execute(DELETE_TOMBSTONE, (name,))
    return was_removed
