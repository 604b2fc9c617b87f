"""Reads queue events from SQLite, as a single stream whose positions are the row ids."""

from __future__ import annotations

import json
from collections.abc import Mapping
from dataclasses import replace

import django.db
from django.db import connections

from coordination.base.observer.event_import.streams import page_from_rows
from coordination.connections.django_db.own_atomic import OwnAtomic
from coordination.exceptions import StoreUnavailable
from coordination.kernel.settings.values import StoreSettings
from coordination.kernel.timestamps import from_us
from coordination.queues.core.events import QueueChange
from coordination.queues.stores.event_source import QueueEventPage, with_original_checksum

SHARD = 0

READ_FROM = """
SELECT id, kind, name, at_us, node, data FROM concord_queue_event
WHERE id >= %s ORDER BY id LIMIT %s
"""
READ_FIRST_ID = "SELECT min(id) FROM concord_queue_event"

_Row = tuple[int, str, str, int, str, str]


class SqliteQueueEvents:
    """The queue events of one SQLite store. Implements `QueueEventSource`.

    It uses a read-only transaction, which does not block writers.
    """

    shards = 1

    def __init__(self, settings: StoreSettings) -> None:
        self.alias = settings.alias
        self._using = settings.using

    def read(self, after: Mapping[int, int], *, limit: int) -> Mapping[int, QueueEventPage]:
        """Return a page of queue events, starting at the row id that `after` gives.

        Both `after` and the result are keyed by stream number. SQLite has only one stream.
        """
        try:
            # The transaction makes both queries read the same snapshot.
            with OwnAtomic(self._using), connections[self._using].cursor() as cursor:
                cursor.execute(READ_FROM, (after[SHARD], limit + 1))
                rows: list[_Row] = cursor.fetchall()
                cursor.execute(READ_FIRST_ID)
                first = cursor.fetchone()[0]
        except django.db.DatabaseError as error:
            raise StoreUnavailable(
                f"Store {self.alias!r} in database {self._using!r} cannot be read: {error}.",
                store=self.alias,
                reason=str(error),
            ) from error
        page = page_from_rows(rows, _event, first=first, limit=limit)
        return {SHARD: replace(page, entries=[*map(with_original_checksum, page.entries)])}


def _event(row: _Row) -> QueueChange | None:
    _id, kind, queue, at_us, node, packed = row
    try:
        from_us(at_us)
        data = json.loads(packed)
        op = str(data.pop("op", ""))
    except ValueError, OverflowError, TypeError, AttributeError:
        return None
    return QueueChange(kind=kind, queue=queue, at_us=at_us, node=node, op=op, version=0, data=data)
