"""Logs operator actions on caches as events, for the dashboard's feed.

Caches emit no other events, because there would be one for every write.
"""

from __future__ import annotations

import json
from collections.abc import Mapping, Sequence
from typing import Any, Final

from coordination import conf
from coordination.base.observer.projections import RecordKeys
from coordination.connections import sqlstates
from coordination.connections.django_db import database
from coordination.connections.django_db.database import Statement, StatementError
from coordination.kernel.events import StoreEvent
from coordination.kernel.text_sanitizer import note_text, storable

OBJECT: Final = "cache"
_ATTEMPTS: Final = 5
_APPEND: Final = """
INSERT INTO concord_event_row (kind, object, name, version, at, node, actor, data)
SELECT %(kind)s, 'cache', %(alias)s::text, coalesce(max(version), 0) + 1, clock_timestamp(),
    %(node)s, %(actor)s, %(data)s::jsonb
FROM concord_event_row WHERE object = 'cache' AND name = %(alias)s
"""
_VERSIONS: Final = """
SELECT name, max(version) FROM concord_event_row
WHERE object = 'cache' AND name = ANY(%s::text[]) AND seq IS NOT NULL GROUP BY name
"""


def log_action(kind: str, alias: str, *, actor: str, data: Mapping[str, Any]) -> None:
    """Log an operator action on the cache with this alias. Errors of `database.run` propagate."""
    settings = conf.current()
    data = {key: storable(each) if isinstance(each, str) else each for key, each in data.items()}
    values = {
        "kind": kind,
        "alias": alias,
        "node": settings.node,
        "actor": note_text(actor, what="actor"),
        "data": json.dumps(data),
    }
    for attempts_left in reversed(range(_ATTEMPTS)):
        try:
            database.run(settings.transactions.using, Statement(_APPEND, values))
        except StatementError as error:
            # A concurrent action took this version number, so try the next one.
            if error.sqlstate != sqlstates.UNIQUE_VIOLATION or not attempts_left:
                raise
        else:
            return


class CacheProjection:
    """Passes operator actions on caches from the event log to the feed.

    The observer (`concord observe`) runs this projection. The `CacheRecord` rows are written by the
    staleness auditor instead.
    """

    object = OBJECT

    def load(self, using: str, names: Sequence[str]) -> Mapping[str, int]:
        """Return, for each of these cache aliases, the version of its latest processed event.

        A cache's events are its operator actions, and their versions count up from 1. An event is
        processed once the observer has given it a position (`seq`) in the event feed.
        """
        return dict(database.rows(using, _VERSIONS, (list(names),)))

    def version(self, record: int) -> int:
        """Return the version of the cache's latest processed event, which is `record` itself.

        The observer keeps a state (`record`) for each object whose events it processes. For a
        cache, that state is only this number.
        """
        return record

    def batch(self, records: dict[str, int]) -> CacheBatch:
        """Start a batch of cache events, which updates the versions in `records` in place."""
        return CacheBatch(records)

    def clear(self) -> list[Statement]:
        """Return no SQL, because these events have no records."""
        return []

    def prune(self) -> list[Statement]:
        """Return no SQL: operator actions on caches are rare, so old ones need no deleting."""
        return []


class CacheBatch:
    """Collects one batch of operator actions on caches. Implements `ProjectionBatch`."""

    def __init__(self, versions: dict[str, int]) -> None:
        self._versions = versions

    def apply(self, events: Sequence[StoreEvent]) -> None:
        """Record each cache's latest version."""
        for event in events:
            self._versions[event.name] = event.version

    def row(self, event: StoreEvent) -> dict[str, Any] | None:
        """Return the data that the dashboard's feed carries about the event's cache.

        The only key, `version`, is the number of the cache's latest processed event. Return None if
        that number is unknown.
        """
        version = self._versions.get(event.name)
        return None if version is None else {"version": version}

    def statements(self) -> list[Statement]:
        """Return no SQL, because these events have no records."""
        return []

    def written(self) -> list[RecordKeys]:
        """Return the keys of the dashboard records that this batch saves: none, for caches."""
        return []
