"""Counts a PostgreSQL or SQLite queue's messages in one statement, to check that none is lost."""

from __future__ import annotations

from typing import Any

from coordination.queues.core import declarations
from coordination.queues.core.message_counts import QueueCounts
from coordination.queues.core.types import MessageState
from coordination.queues.stores.protocol import IDS_MAX
from coordination.queues.stores.sql_store import SqlQueues


class SqlMessageCounter:
    """Counts the messages in a PostgreSQL or SQLite store's queues, for the auditor."""

    def __init__(self, store: SqlQueues) -> None:
        self.alias = store.alias
        self._store = store

    def names(self) -> list[str]:
        return self._store.names()

    def count(self, queue: str) -> QueueCounts:
        return self._store.count_rows(queue)

    def ids(self, queue: str) -> set[str] | None:
        ids: set[str] = set()
        for state in MessageState:
            peeked = self._store.peek(_placeholder_declaration(queue), state=state, limit=IDS_MAX)
            ids |= {each.id for each in peeked}
        return ids if len(ids) < IDS_MAX else None


def _placeholder_declaration(queue: str) -> Any:
    return declarations.initial(queue, {}, defaults={"visibility_ms": 0, "max_attempts": 0})
