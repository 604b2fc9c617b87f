"""Predicts whether PostgreSQL would refuse to prepare a block's open transaction.

A refused PREPARE rolls the transaction back, and no query shows a pending NOTIFY. The evidence is
therefore indirect: the text of the statements, the catalog, and the locked relations.
"""

from collections.abc import Collection
from dataclasses import dataclass
from typing import Any

from coordination.connections.django_db import atomic_blocks
from coordination.kernel import sql_notify_detection
from coordination.runtime import clock
from coordination.transactions.block import notifier_search
from coordination.transactions.block.notifier_search import Notifiers

CATALOG_TTL_S = 60.0
SEARCH_BUDGET_S = 3.0
"""How long a process may search one catalog per `CATALOG_TTL_S` because it has changed.

Each temporary table with a key or a default is a change, and some projects create them constantly.
"""

# A temporary table that the transaction has dropped has a lock, but no row in pg_class.
_LOCKED_RELATIONS = """
SELECT bool_or(c.relkind = 'f' OR coalesce(c.relpersistence = 't', pg_my_temp_schema() <> 0)),
    array_agg(l.relation),
    array_agg(l.relation) FILTER (WHERE l.mode NOT IN ('AccessShareLock', 'RowShareLock'))
FROM pg_locks l LEFT JOIN pg_class c ON c.oid = l.relation
WHERE l.pid = pg_backend_pid() AND l.locktype = 'relation'"""


@dataclass(frozen=True, slots=True, kw_only=True)
class _Search:
    """The latest search of a database's catalog."""

    notifiers: Notifiers
    catalog_version: str
    expires_at: float
    budget_s: float
    """The time that is left for further searches until `expires_at`."""


_searches: dict[str, _Search] = {}


class Evidence:
    """What one transaction's statements and locks show."""

    def __init__(self, connection: Any) -> None:
        self._connection = connection
        self._has_notified = False
        self._called_names: set[str] = set()

    def condense(self, statements: Collection[str]) -> None:
        """Keep what matters of these statements, so that the caller can discard them."""
        for sql in statements:
            self._has_notified = self._has_notified or sql_notify_detection.notifies(sql)
            self._called_names |= sql_notify_detection.called_names(sql)

    def shows_obstacle(
        self, statements: Collection[str], *, has_special_tables: bool, catalog_version: str
    ) -> bool:
        """Return whether the transaction has probably done something that prevents PREPARE.

        Args:
            statements: those that have not been passed to `condense`.
            has_special_tables: the session has temporary or foreign tables at all.
            catalog_version: the value of `notifier_search.CATALOG_VERSION`.
        """
        if self._has_notified or any(map(sql_notify_detection.notifies, statements)):
            return True
        notifiers = _notifiers_of(self._connection, catalog_version)
        if notifiers.functions:
            self.condense(statements)
            if not notifiers.functions.isdisjoint(self._called_names):
                return True
        if not notifiers.on_write and not has_special_tables:
            return False
        is_special, used, written = atomic_blocks.run_unobserved(
            self._connection, _LOCKED_RELATIONS
        )
        return (
            bool(is_special)
            or not notifiers.on_read.isdisjoint(used or ())
            or not notifiers.on_write.isdisjoint(written or ())
        )


def reread_catalog(alias: str) -> None:
    """Search a database's catalog again with its next commit, after it has refused to prepare."""
    _searches.pop(alias, None)


def _notifiers_of(connection: Any, catalog_version: str) -> Notifiers:
    started = clock.monotonic()
    latest = _searches.get(connection.alias)
    if latest is None or started >= latest.expires_at:
        expires_at = started + CATALOG_TTL_S
        budget_s = SEARCH_BUDGET_S
    elif latest.catalog_version != catalog_version and latest.budget_s > 0:
        expires_at = latest.expires_at
        budget_s = latest.budget_s
    else:
        return latest.notifiers
    notifiers = notifier_search.search(connection)
    _searches[connection.alias] = _Search(
        notifiers=notifiers,
        catalog_version=catalog_version,
        expires_at=expires_at,
        budget_s=budget_s - (clock.monotonic() - started),
    )
    return notifiers
