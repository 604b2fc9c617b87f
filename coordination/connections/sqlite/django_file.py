"""Runs Concord's SQL in the project's SQLite file, on this thread's Django connection.

Inside the caller's `atomic()`, a call joins that transaction, and waits for other writers as long
as `row_waits` says, unless the database has a shorter `timeout` option. Otherwise the call runs in
its own transaction, and waits until its deadline or Django's timeout, whichever is shorter. The
threads of a process queue on a mutex, because SQLite's own backoff lets new writers overtake those
that have waited longer.
"""

import sqlite3
import threading
from collections import defaultdict
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager, suppress
from pathlib import Path
from typing import Any
from urllib.parse import unquote, urlsplit

import django.db
from django.db import connections

from coordination import runtime
from coordination.connections import database_bans
from coordination.connections.database_errors import ErrorKind, classify
from coordination.connections.django_db import database, patches, row_waits, table_format
from coordination.connections.django_db.row_waits import Subject
from coordination.connections.sqlite.sidecar import (
    file_identity,
    is_in_memory,
    require_supported_version,
    retry_while_busy,
)
from coordination.exceptions import OutcomeUnknown, StoreUnavailable
from coordination.runtime import clock, deadlines, isolated_run

DJANGO_TIMEOUT_MS = 5_000
"""How long Python's sqlite3 waits for other writers, unless OPTIONS has a `timeout`."""


_write_locks: defaultdict[str, threading.Lock] = defaultdict(runtime.mutex)
"""One mutex for each database alias, so that this process's threads write one at a time."""
# In a forked child, a lock that another thread held would never be released.
runtime.register(reset=_write_locks.clear)


class DjangoFile:
    """Runs Concord's SQL on Django's connection to one SQLite database in DATABASES."""

    def __init__(self, using: str, *, store: str) -> None:
        """Set up the object without connecting.

        `using` is the alias in DATABASES. `store` is the Concord store's alias, for error messages.
        """
        self._using = using
        self._store = store

    @property
    def joined(self) -> bool:
        """Whether Concord's SQL would run inside a transaction that the caller has opened."""
        return database.in_transaction(self._using)

    @contextmanager
    def transaction(
        self, deadline_ms: int, subject: Subject | None = None
    ) -> Iterator[sqlite3.Connection]:
        """Join the caller's transaction, or run the block in a write transaction and commit it.

        Raises StoreUnavailable if the writes were not applied, and OutcomeUnknown if they may have
        been. The error for a timeout in the caller's transaction names `subject`.
        """
        connection, joined = self._connect(), self.joined
        raw: sqlite3.Connection = connection.connection
        if joined:
            with self._in_callers_transaction(connection, deadline_ms, subject):
                yield raw
            return
        with (
            self._write_lock(deadline_ms) as left_ms,
            self._busy_timeout(raw, min(left_ms, self._timeout_ms)) as wait_ms,
            self._own_transaction(raw, wait_ms),
        ):
            yield raw

    @contextmanager
    def reading(
        self, deadline_ms: int, subject: Subject | None = None
    ) -> Iterator[sqlite3.Connection]:
        """Yield Django's underlying sqlite3 connection for reads, without starting a transaction.

        Raises StoreUnavailable.
        """
        connection = self._connect()
        raw: sqlite3.Connection = connection.connection
        # In memory, a read fails at once while another thread writes: busy_timeout does not apply.
        # Under gevent, its wait would block the greenlet that is committing.
        cannot_wait = (
            is_in_memory(str(connection.settings_dict["NAME"])) or runtime.uses_greenlets()
        )
        with ExitStack() as stack:
            if raw.in_transaction:
                stack.enter_context(self._waiting_for_others(raw, deadline_ms, subject))
            else:
                if cannot_wait:
                    stack.enter_context(self._write_lock(deadline_ms))
                stack.enter_context(self._busy_timeout(raw, min(deadline_ms, self._timeout_ms)))
            try:
                yield raw
            except sqlite3.Error as error:
                raise self._unavailable(error) from error

    @contextmanager
    def _in_callers_transaction(
        self, connection: Any, deadline_ms: int, subject: Subject | None
    ) -> Iterator[None]:
        # In a block that is marked for rollback, the write would be lost silently.
        connection.validate_no_broken_transaction()
        with self._waiting_for_others(connection.connection, deadline_ms, subject):
            try:
                yield
            except sqlite3.Error as error:
                # The statements before the error may have been written.
                connection.needs_rollback = connection.in_atomic_block
                raise self._unavailable(error) from error

    @contextmanager
    def _waiting_for_others(
        self, raw: sqlite3.Connection, deadline_ms: int, subject: Subject | None
    ) -> Iterator[None]:
        """Set the wait of a call in the caller's transaction, and explain a timeout."""
        wait_ms = row_waits.limit_ms(deadline_ms)
        has_timeout = "timeout" in connections.settings[self._using]["OPTIONS"]
        is_shortened = has_timeout and self._timeout_ms < wait_ms
        started = clock.monotonic()
        try:
            with self._busy_timeout(raw, self._timeout_ms if is_shortened else wait_ms) as busy_ms:
                yield
        except StoreUnavailable as error:
            if classify(error) is not ErrorKind.CONFLICT:
                raise
            waited_s = clock.monotonic() - started
            options = f"DATABASES[{self._using!r}]['OPTIONS']"
            if waited_s * 1000 < busy_ms / 2:
                advice = (
                    "SQLite does not let a transaction wait once it has read. Set "
                    f"{options}['transaction_mode'] to 'IMMEDIATE'."
                )
            elif is_shortened:
                advice = f"Keep such transactions short, or raise {options}['timeout']."
            else:
                advice = row_waits.deadline_advice(self._store, wait_ms)
            raise row_waits.timeout_error(
                subject,
                store=self._store,
                using=self._using,
                waited_s=waited_s,
                advice=advice,
                holder=f"{row_waits.UNKNOWN_HOLDER} ({error.reason})",
            ) from error.__cause__

    @property
    def _timeout_ms(self) -> int:
        """How long Django's own statements wait for other writers."""
        options = connections.settings[self._using]["OPTIONS"]
        return int(float(options.get("timeout", DJANGO_TIMEOUT_MS / 1000)) * 1000)

    def _connect(self) -> Any:
        runtime.check_fork()
        require_supported_version(self._store)
        database.require_time_left(self._using)
        connection = connections[self._using]
        if isolated_run.current is not None:  # the project may have connected already
            database_bans.check_django_connection(connection)
        try:
            connection.ensure_connection()
        except django.db.DatabaseError as error:
            raise self._unavailable(error) from error
        table_format.require(connection)
        return connection

    @contextmanager
    def _write_lock(self, deadline_ms: int) -> Iterator[int]:
        """Hold the mutex that lets one thread of this process write to the database at a time.

        Yield the milliseconds that are left of `deadline_ms` after waiting for the mutex.
        """
        deadline_ms = deadlines.cap_ms(deadline_ms)
        lock, until = _write_locks[self._using], clock.monotonic() + deadline_ms / 1000
        if not runtime.acquire_within(lock, deadline_ms / 1000):
            raise self._unavailable(
                TimeoutError("timed out waiting for other threads to finish writing")
            )
        try:
            yield max(0, round((until - clock.monotonic()) * 1000))
        finally:
            lock.release()

    @contextmanager
    def _busy_timeout(self, raw: sqlite3.Connection, limit_ms: int) -> Iterator[int]:
        wait_ms = deadlines.cap_ms(limit_ms)
        raw.execute(f"PRAGMA busy_timeout = {wait_ms}")
        try:
            yield wait_ms
        finally:
            with suppress(sqlite3.Error):
                raw.execute(f"PRAGMA busy_timeout = {self._timeout_ms}")

    @contextmanager
    def _own_transaction(self, raw: sqlite3.Connection, wait_ms: int) -> Iterator[None]:
        try:
            # Not DEFERRED: a transaction that reads first can fail on its first write without
            # waiting.
            _execute_waiting(raw, "BEGIN IMMEDIATE", wait_ms)
            yield
        except BaseException as error:
            self._roll_back(raw, error)
            if isinstance(error, sqlite3.Error):
                raise self._unavailable(error) from error
            raise
        try:
            _execute_waiting(raw, "COMMIT", wait_ms)
        except sqlite3.Error as error:
            if not raw.in_transaction:
                # SQLite ended the transaction itself. Its last page may or may not be on disk.
                raise self._outcome_unknown(error) from error
            self._roll_back(raw, error)
            raise self._unavailable(error) from error

    def _roll_back(self, raw: sqlite3.Connection, error: BaseException) -> None:
        try:
            if raw.in_transaction:
                raw.execute("ROLLBACK")
        except sqlite3.Error:
            # Closing the connection discards the uncommitted writes.
            connections[self._using].close()
            raise self._outcome_unknown(error) from error

    def _outcome_unknown(self, error: BaseException) -> OutcomeUnknown:
        return OutcomeUnknown(
            f"Store {self._store!r}: the outcome is unknown: {error}.",
            store=self._store,
            reason=str(error),
        )

    def _unavailable(self, error: Exception) -> StoreUnavailable:
        reason = str(error)
        if classify(error) is ErrorKind.MISSING_SCHEMA:
            reason += f" (run `migrate --database={self._using} coordination`)"
        return StoreUnavailable(
            f"Store {self._store!r} in database {self._using!r}: not applied: {reason}.",
            store=self._store,
            reason=reason,
        )


def close_replaced_files() -> None:
    """Close this thread's connections to SQLite files that were replaced since the last call.

    Such a connection would go on reading the old file.
    """
    for connection in connections.all(initialized_only=True):
        if connection.vendor == "sqlite" and not connection.in_atomic_block:
            name = str(connection.settings_dict["NAME"])
            path = unquote(urlsplit(name).path) if name.startswith("file:") else name
            identity = file_identity(Path(path))
            state = patches.state_of(connection)
            if state.file_identity != identity:
                connection.close()
            state.file_identity = identity


def _execute_waiting(raw: sqlite3.Connection, statement: str, wait_ms: int) -> None:
    """Run a statement that may have to wait for SQLite's file lock.

    Under gevent, SQLite's own wait would block all greenlets, including the one that holds the
    lock. In that case the statement is retried for up to `wait_ms` instead, with sleeps in between.
    """
    if not runtime.uses_greenlets():
        raw.execute(statement)
        return
    # SQLite's own wait would block all greenlets, and so the one that has to commit first.
    raw.execute("PRAGMA busy_timeout = 0")
    try:
        retry_while_busy(lambda: raw.execute(statement), clock.monotonic() + wait_ms / 1000)
    finally:
        raw.execute(f"PRAGMA busy_timeout = {wait_ms}")
