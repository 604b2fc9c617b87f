"""Counts a PostgreSQL or SQLite queue's messages in one statement, to check that none is lost."""

from __future__ import annotations

import logging
from collections.abc import Sequence
from dataclasses import replace
from typing import Any

from coordination.exceptions import CoordinationError
from coordination.queues.core import declarations
from coordination.queues.core.message_counts import QueueCounts
from coordination.queues.core.types import MessageState
from coordination.queues.stores.protocol import IDS_MAX
from coordination.queues.stores.sql_store import SqlQueues

logger = logging.getLogger(__name__)


class SqlMessageCounter:
    """Counts the messages in a PostgreSQL or SQLite store's queues, for the auditor."""

    def __init__(self, store: SqlQueues) -> None:
        self.alias = store.alias
        self._store = store
        self._damaged: set[str] = set()

    def names(self) -> list[str]:
        return self._store.names()

    def count(self, queue: str) -> QueueCounts:
        counts = self._store.count_rows(queue)
        if counts.is_miscounted:
            self._damaged.add(queue)
        return counts

    def count_short(self, queues: Sequence[str]) -> dict[str, QueueCounts]:
        counted = self._store.count_short(queues) if queues else []
        self._damaged.update(counts.queue for counts in counted if counts.is_miscounted)
        return {counts.queue: counts for counts in counted}

    def estimate(self, queue: str) -> QueueCounts:
        return replace(self._store.estimate_rows(queue), exact=False)

    def repair(self) -> list[str]:
        self._damaged.update(self._store.find_damaged())
        names = sorted(self._damaged)
        failure = None
        for name in names:
            try:
                self._store.rebuild_counts(name)
            except CoordinationError as error:  # one long queue must not hold up the others
                failure = error
                continue
            self._damaged.remove(name)
            logger.warning(
                "Repaired queue %r in store %r, whose counts did not match its messages. Were "
                "messages written without triggers, as during a restore?",
                name,
                self.alias,
            )
        if failure is not None:
            raise failure
        return names

    def ids(self, queue: str) -> set[str] | None:
        ids: set[str] = set()
        for state in MessageState:
            peeked = self._store.peek(_placeholder_declaration(queue), state=state, limit=IDS_MAX)
            ids |= {each.id for each in peeked}
        return ids if len(ids) < IDS_MAX else None


def _placeholder_declaration(queue: str) -> Any:
    return declarations.initial(queue, {}, defaults={"visibility_ms": 0, "max_attempts": 0})
