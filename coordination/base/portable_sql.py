"""Runs the outbox's statements on PostgreSQL, MySQL or SQLite.

A statement names its parameters, and may use `%(node)s` and these placeholders:

- `{now}`: the database's time in microseconds;
- `{greatest}` and `{least}`: those functions;
- `{among}`: a test for membership in the parameter `among`, a list of str;
- `{unflushed}`: a true condition that lets the commit return before it is on disk;
- `{insert}` and `{unless_present}`: the two ends of an INSERT that skips an existing key.
"""

import json
from collections.abc import Callable, Mapping, Sequence
from contextlib import closing, nullcontext
from functools import lru_cache
from typing import Any, Final

from django.db import connections

from coordination import conf
from coordination.connections.django_db import atomic_blocks
from coordination.connections.django_db.async_connection_thread import outside_event_loop
from coordination.connections.django_db.deadlines import statement_deadline
from coordination.connections.django_db.lifecycle import reconnect_after
from coordination.connections.postgresql.pool import PostgreSQLPool
from coordination.connections.statements import Row

DEADLINE_MS: Final = 2_000
_STANDARD: Final = {
    "greatest": "GREATEST",
    "least": "LEAST",
    "unflushed": "1 = 1",
    "insert": "INSERT INTO",
    "unless_present": "ON CONFLICT DO NOTHING",
}
_DIALECTS: Final = {
    "postgresql": {
        **_STANDARD,
        "now": "(extract(epoch FROM statement_timestamp()) * 1000000)::bigint",
        "among": "= ANY (ARRAY(SELECT json_array_elements_text(%(among)s::json)))",
        "unflushed": "set_config('synchronous_commit', 'off', true) IS NOT NULL",
    },
    "mysql": {
        **_STANDARD,
        "now": "TIMESTAMPDIFF(MICROSECOND, '1970-01-01', UTC_TIMESTAMP(6))",
        "insert": "INSERT IGNORE INTO",
        "unless_present": "",
    },
    "sqlite": {
        **_STANDARD,
        "now": "CAST((julianday('now') - 2440587.5) * 86400000000 AS INTEGER)",
        "greatest": "MAX",
        "least": "MIN",
    },
}


def is_supported(using: str) -> bool:
    """Return whether the database is of a kind that can hold the outbox."""
    return connections[using].vendor in _DIALECTS


def keep_connection(using: str) -> object:
    """Spare this thread a connection for each statement on MySQL. Return Django's connection."""
    connection = connections[using]
    if connection.vendor == "mysql" and connection.connection is None:
        with statement_deadline(using):
            connection.ensure_connection()
    return connection


class PortableSql:
    """Statements on one database, each of which commits by itself. Raises `DATABASE_ERRORS`."""

    def __init__(self, using: str, *, is_urgent: bool = False) -> None:
        """`is_urgent` says that the statements renew leases."""
        self.using = using
        self._vendor: str = connections[using].vendor
        self._is_urgent = is_urgent
        self.is_postgresql = self._vendor == "postgresql"

    def rows(self, sql: str, **params: Any) -> list[Row]:
        """Run a statement, and return its rows."""
        text, values = self.render(sql, params)
        if not self.is_postgresql:
            return self._on_djangos_connection(text, values, lambda cursor: [*cursor.fetchall()])
        encoded = {k: f"\\x{v.hex()}" if isinstance(v, bytes) else v for k, v in values.items()}
        return self._on_postgresql(text, encoded)

    def value(self, sql: str, **params: Any) -> Any:
        """Run a statement, and return its first value, or None if it has no row."""
        rows = self.rows(sql, **params)
        return rows[0][0] if rows else None

    def change(self, sql: str, **params: Any) -> int:
        """Run an INSERT, UPDATE or DELETE, and return the number of its rows."""
        if self.is_postgresql:
            return len(self.rows(f"{sql} RETURNING 1", **params))
        text, values = self.render(sql, params)
        return self._on_djangos_connection(text, values, lambda cursor: int(cursor.rowcount))

    def change_in_batches(self, sql: str, ids: Sequence[str], size: int, **params: Any) -> int:
        """Like `change`, with `size` of the ids at a time as `among`."""
        batches = (ids[start : start + size] for start in range(0, len(ids), size))
        return sum(self.change(sql, among=batch, **params) for batch in batches)

    def change_soon(self, sql: str, **params: Any) -> None:
        """Like `change`, but do not wait for the server if the statement can be sent at once."""
        if self.is_postgresql:
            pending = _pool(self.using).begin(*self.render(sql, params))
            if pending is not None and not pending.is_unsent:
                pending.abandon()
                return
            if pending is not None:
                pending.drop()
        self.change(sql, **params)

    def change_and_read(self, sql: str, columns: str, *, where: str, **params: Any) -> list[Row]:
        """Run an UPDATE of messages, and return columns of its rows, which `where` then finds."""
        if self.is_postgresql:
            return self.rows(f"{sql} RETURNING {columns}", **params)
        if not self.change(sql, **params):
            return []
        return self.rows(f"SELECT {columns} FROM concord_celery_message WHERE {where}", **params)

    def render(self, sql: str, params: Mapping[str, Any]) -> tuple[str, dict[str, Any]]:
        """Return a statement in this database's dialect, and its parameters."""
        values = {"node": conf.current().node, **params}
        members = values.pop("among", ())
        if self.is_postgresql:
            return _in_dialect(sql, self._vendor, 0), {**values, "among": json.dumps(members)}
        values |= {f"among_{number}": member for number, member in enumerate(members)}
        return _in_dialect(sql, self._vendor, len(members)), values

    def _on_postgresql(self, sql: str, values: dict[str, Any]) -> list[Row]:
        return _pool(self.using).rows(sql, values, deadline_ms=DEADLINE_MS, urgent=self._is_urgent)

    def _on_djangos_connection[T](self, sql: str, values: Any, read: Callable[[Any], T]) -> T:
        # `delay()` blocks an event loop in any case.
        with outside_event_loop(), atomic_blocks.outside_transaction(self.using):
            connection = connections[self.using]
            # Nothing else would close a connection of a thread or greenlet that only comes here.
            with closing(connection) if connection.connection is None else nullcontext():
                try:
                    with statement_deadline(self.using), connection.cursor() as cursor:
                        cursor.execute(sql, values)
                        return read(cursor)
                except Exception as error:
                    reconnect_after(error, using=self.using)
                    raise


class UnpooledSql(PortableSql):
    """Connects for each statement, for a thread that must share nothing with the others."""

    def _on_postgresql(self, sql: str, values: dict[str, Any]) -> list[Row]:
        return _pool(self.using).rows_on_new_connection(sql, values)


@lru_cache(maxsize=512)
def _in_dialect(sql: str, vendor: str, members: int) -> str:
    listed = ", ".join(f"%(among_{number})s" for number in range(members)) or "NULL"
    return sql.format_map({"among": f"IN ({listed})", **_DIALECTS[vendor]})


@conf.cached
def _pool(using: str) -> PostgreSQLPool:
    return PostgreSQLPool(using, store=using)
