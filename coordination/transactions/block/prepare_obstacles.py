"""Predicts whether PostgreSQL would refuse to prepare a block's open transaction.

A refused PREPARE rolls the transaction back, and no query shows a pending NOTIFY. The evidence is
therefore indirect: the text of the statements, the project's functions, and the locked tables.
"""

import math
import re
from collections.abc import Iterable
from dataclasses import dataclass, replace
from typing import Any

from coordination.connections.django_db import atomic_blocks
from coordination.runtime import clock

CATALOG_TTL_S = 60.0

_KEYWORDS = ("notify", "listen", "hold", "pg_export_snapshot")
_IN_STATEMENT = re.compile(
    r"\bpg_notify\s*\(|\b(notify|listen|unlisten)\s+[\w\"%*]|\bwith\s+hold\b|\bpg_export_snapshot\b"
)
# The functions that notify, also through other functions, and the tables whose triggers call them.
# Concord's own never notify in the caller's transaction.
_NOTIFIERS = r"""
WITH RECURSIVE own AS MATERIALIZED (
    SELECT oid, proname::text, prosrc FROM pg_proc
    WHERE oid >= 16384 AND NOT starts_with(proname, 'concord_')
), notifying AS (
    SELECT oid, proname FROM own WHERE prosrc ~* '\m(pg_)?notify\M'
    UNION SELECT o.oid, o.proname FROM own o JOIN notifying n ON strpos(o.prosrc, n.proname) > 0)
SELECT ARRAY(SELECT lower(proname) FROM notifying),
    ARRAY(SELECT tgrelid::bigint FROM pg_trigger WHERE tgfoid IN (SELECT oid FROM notifying))"""
# A temporary table that the transaction has dropped has a lock, but no row in pg_class.
_HAS_LOCKED = """
SELECT EXISTS (SELECT FROM pg_locks l LEFT JOIN pg_class c ON c.oid = l.relation
    WHERE l.pid = pg_backend_pid() AND l.locktype = 'relation' AND (
        c.relkind = 'f' OR coalesce(c.relpersistence = 't', pg_my_temp_schema() <> 0)
        OR l.mode = 'RowExclusiveLock' AND l.relation = ANY(%s::oid[])))"""


@dataclass(frozen=True, slots=True, kw_only=True)
class _Notifiers:
    functions: list[str]
    tables: list[int]
    newest_trigger: str
    read_at: float


_notifiers: dict[str, _Notifiers] = {}


def has_locked_unusual_table(
    connection: Any, *, has_special_tables: bool, newest_trigger: str
) -> bool:
    """Return whether the transaction has used a temporary or foreign table, or one that notifies.

    `has_special_tables` says that the session has temporary or foreign tables at all. A change of
    `newest_trigger` makes this read the catalog again.
    """
    tables = _notifiers_of(connection, newest_trigger).tables
    if not tables and not has_special_tables:
        return False
    (has_locked,) = atomic_blocks.run_unobserved(connection, _HAS_LOCKED, tables)
    return bool(has_locked)


def is_unusual(alias: str, statements: Iterable[str]) -> bool:
    """Return whether a statement notifies, or does anything else that prevents PREPARE."""
    functions = _notifiers[alias].functions if alias in _notifiers else []
    text = "\n".join(statements).lower()
    has_keyword = any(keyword in text for keyword in _KEYWORDS)  # much faster than the pattern
    if has_keyword and _IN_STATEMENT.search(text):
        return True
    return any(name in text for name in functions)


def reread_catalog(alias: str) -> None:
    """Read a database's functions again with its next commit, after it has refused to prepare."""
    if known := _notifiers.get(alias):
        _notifiers[alias] = replace(known, read_at=-math.inf)


def _notifiers_of(connection: Any, newest_trigger: str) -> _Notifiers:
    now = clock.monotonic()
    known = _notifiers.get(connection.alias)
    if (
        known is None
        or known.newest_trigger != newest_trigger
        or now - known.read_at >= CATALOG_TTL_S
    ):
        functions, tables = atomic_blocks.run_unobserved(connection, _NOTIFIERS)
        known = _Notifiers(
            functions=functions, tables=tables, newest_trigger=newest_trigger, read_at=now
        )
        _notifiers[connection.alias] = known
    return known
