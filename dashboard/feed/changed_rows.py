"""Reads the records that feed messages lack, once for all filters of a list.

Events from the event log carry no record, and the event of a counter's shard lacks the total.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping
from typing import Final

from ..counters import queries as counter_queries
from ..database import query_timeout
from ..limits import CATCH_UP_EVENTS
from ..locks import queries as lock_queries
from ..transactions import queries as transaction_queries
from .items import FeedItem, ObjectRow
from .shared_views import SharedView
from .thread_pool import run_query
from .view_registry import ViewRegistry

_ROW_QUERIES: Final[Mapping[str, Callable[[list[str]], Mapping[str, ObjectRow]]]] = {
    "transaction": transaction_queries.get_rows,
    "lock": lock_queries.get_rows,
    "counter": counter_queries.get_rows,
}


class ChangedRows(SharedView):
    """Passes changed records to the views that follow the same events as this one."""

    def __init__(self, follows: str, registry: ViewRegistry) -> None:
        object_kind, _, key = follows.partition(":")
        kind = f"{object_kind}-row" if key else f"{object_kind}-rows"
        super().__init__(kind, key, follows=follows)
        self._get_rows = _ROW_QUERIES[object_kind]
        self._registry = registry
        self._keys: set[str] = set()

    def apply_event(self, item: FeedItem) -> None:
        if item.complete_row is None and len(self._keys) < CATCH_UP_EVENTS:
            self._keys.add(item.object_key)
            self.due.set()

    async def refresh(self, as_of_ms: int, *, must_reload: bool) -> None:
        keys = sorted(self._keys)
        self._keys.clear()
        if self.error is not None or len(keys) == CATCH_UP_EVENTS:  # some changes are lost
            for view in self._registry.followers(self.follows):
                if view is not self:
                    view.invalidate()
        elif keys:
            rows = await run_query(self.kind, self._read, keys)
            for view in self._registry.followers(self.follows):
                for row in rows.values():
                    view.apply_row(row, as_of_ms)

    def _read(self, keys: list[str]) -> Mapping[str, ObjectRow]:
        with query_timeout():
            return self._get_rows(keys)
