"""Refuses a Redis, a ZooKeeper or a lock file whose data has another storage format.

`migrate` converts such a store before it changes the format of the project's database, and stamps
Redis and ZooKeeper with the number. A store without a stamp may be old, new or emptied, and its
keys cannot tell which, because running processes refill an emptied one. It therefore counts as
having the format of that database.
"""

from contextlib import suppress
from typing import Final

import django.db
from django.db import connections

from coordination.connections.django_db import table_format
from coordination.connections.django_db.async_connection_thread import outside_event_loop
from coordination.connections.django_db.lifecycle import without_pool
from coordination.connections.django_db.table_format import OtherFormat
from coordination.connections.postgresql.session import ConnectFailed, open_session
from coordination.exceptions import StoreUnavailable
from coordination.kernel.storage_format import FORMAT, REASON, UNNUMBERED, describe_mismatch
from coordination.runtime import clock, testmode

REDIS_KEY: Final = "concord:{format}:number"
ZOOKEEPER_NODE: Final = "/concord/format"
DATABASE_S: Final = 1.0
"""How long the first call waits for the database. If it is down, the store is used."""


class FormatCheck:
    """The check that a store's client makes before its first request. Thread-safe."""

    def __init__(self, store: str, *, database: str) -> None:
        self._store = store
        self._database = database

    @property
    def is_waived(self) -> bool:
        """Whether the present caller may use any format. A test run has data of its own."""
        return testmode.active() or table_format.is_migrating()

    def require(self, stamp: bytes | None, until: float) -> None:
        """Raise OtherFormat unless a store with this stamp is usable."""
        if (found := number_of(stamp)) is None:
            found = UNNUMBERED if self._is_database_refused(until) else FORMAT
        if found != FORMAT:
            message = describe_mismatch(f"Store {self._store!r}", found, database=self._database)
            raise OtherFormat(message, store=self._store, reason=REASON)

    def _is_database_refused(self, until: float) -> bool:
        if self._database not in connections.settings:
            return False
        connection = without_pool(self._database)
        if table_format.is_accepted(connection) or connection.vendor == "unknown":
            return False
        now = clock.monotonic()
        with suppress(ConnectFailed, StoreUnavailable, django.db.Error), outside_event_loop():
            try:
                if connection.vendor == "postgresql":
                    limit = now + min(DATABASE_S, (until - now) / 2)
                    open_session(self._database, limit).pgconn.finish()
                else:
                    connection.ensure_connection()
                    table_format.require(connection)
            except OtherFormat:
                return True
            finally:
                connection.close()
        return False


def number_of(stamp: bytes | None) -> int | None:
    """Return the format that a stamp names, or None if there is no such stamp."""
    return int(stamp) if stamp and stamp.isdigit() and len(stamp) < 10 else None
