"""The file that Django writes, for a call of ours: on Django's connection of this thread.

Inside the caller's `atomic()` a call is part of it. Else it is a transaction of its own, which
waits for others that write no longer than its deadline, or than Django would. Threads of a process
take turns: with SQLite alone who has waited longest sleeps longest before he looks again.
"""

import sqlite3
import threading
from collections import defaultdict
from collections.abc import Iterator
from contextlib import contextmanager, nullcontext, suppress
from typing import Any

import django.db
from django.db import connections

from coordination import clock, runtime
from coordination.connections import database
from coordination.connections.sqlite import (
    is_in_memory,
    require_supported_version,
    retry_while_busy,
)
from coordination.exceptions import OutcomeUnknown, StoreUnavailable

DJANGO_TIMEOUT_MS = 5_000
"""How long Python's sqlite3 waits for others who write, unless OPTIONS say otherwise."""


_turns: defaultdict[str, threading.Lock] = defaultdict(lambda: threading.Lock())  # noqa: PLW0108 - gevent may patch it later
"""Of each alias: held by the thread that writes there."""
# In a child nobody would give back what another thread had.
runtime.register(reset=_turns.clear)


class DjangoFile:
    """One alias that is a SQLite file."""

    def __init__(self, using: str, *, store: str) -> None:
        """Nothing is opened. `store` is for errors."""
        self._using = using
        self._store = store

    @property
    def joined(self) -> bool:
        """Whether the caller has a transaction open there."""
        return database.in_transaction(self._using)

    @contextmanager
    def transaction(self, deadline_ms: int) -> Iterator[sqlite3.Connection]:
        """The caller's transaction, or else one that writes and that the end of the block commits.

        Raises StoreUnavailable when it did not take place, OutcomeUnknown when its end is unknown.
        """
        connection, joined = self._opened(), self.joined
        raw: sqlite3.Connection = connection.connection
        if joined:
            with self._patient(raw, deadline_ms), self._joined(connection):
                yield raw
            return
        with (
            self._turn(deadline_ms) as left_ms,
            self._patient(raw, left_ms) as wait_ms,
            self._own(raw, wait_ms),
        ):
            yield raw

    @contextmanager
    def reading(self, deadline_ms: int) -> Iterator[sqlite3.Connection]:
        """What is read in it, in whichever transaction. Raises StoreUnavailable."""
        connection = self._opened()
        raw: sqlite3.Connection = connection.connection
        # In memory, a read fails at once while another thread writes: busy_timeout does not apply.
        waits = is_in_memory(str(connection.settings_dict["NAME"])) and not raw.in_transaction
        with self._turn(deadline_ms) if waits else nullcontext(), self._patient(raw, deadline_ms):
            try:
                yield raw
            except sqlite3.Error as error:
                raise self._unavailable(error) from error

    @contextmanager
    def _joined(self, connection: Any) -> Iterator[None]:
        # Of a block that can only be rolled back, what is written would be lost without a word.
        connection.validate_no_broken_transaction()
        try:
            yield
        except sqlite3.Error as error:
            # What came before the error may have been written.
            connection.needs_rollback = connection.in_atomic_block
            raise self._unavailable(error) from error

    def _opened(self) -> Any:
        runtime.check_fork()
        require_supported_version(self._store)
        connection = connections[self._using]
        try:
            connection.ensure_connection()
        except django.db.DatabaseError as error:
            raise self._unavailable(error) from error
        return connection

    @contextmanager
    def _turn(self, deadline_ms: int) -> Iterator[int]:
        """Wait for other threads; gives what is left of the deadline."""
        turn, until = _turns[self._using], clock.monotonic() + deadline_ms / 1000
        if not turn.acquire(timeout=deadline_ms / 1000):
            raise self._unavailable(TimeoutError("other threads write for too long"))
        try:
            yield max(0, round((until - clock.monotonic()) * 1000))
        finally:
            turn.release()

    @contextmanager
    def _patient(self, raw: sqlite3.Connection, deadline_ms: int) -> Iterator[int]:
        options = connections.settings[self._using]["OPTIONS"]
        former_ms = int(float(options.get("timeout", DJANGO_TIMEOUT_MS / 1000)) * 1000)
        wait_ms = min(former_ms, deadline_ms)
        raw.execute(f"PRAGMA busy_timeout = {wait_ms}")
        try:
            yield wait_ms
        finally:
            with suppress(sqlite3.Error):
                raw.execute(f"PRAGMA busy_timeout = {former_ms}")

    @contextmanager
    def _own(self, raw: sqlite3.Connection, wait_ms: int) -> Iterator[None]:
        try:
            # Not DEFERRED: who reads first, and then may not write, has waited for nothing.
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
                # SQLite ended it by itself: its last page may have reached the disk, or not.
                raise self._unknown(error) from error
            self._roll_back(raw, error)
            raise self._unavailable(error) from error

    def _roll_back(self, raw: sqlite3.Connection, error: BaseException) -> None:
        try:
            if raw.in_transaction:
                raw.execute("ROLLBACK")
        except sqlite3.Error:
            # What was not committed goes with the connection.
            connections[self._using].close()
            raise self._unknown(error) from error

    def _unknown(self, error: BaseException) -> OutcomeUnknown:
        return OutcomeUnknown(
            f"Store {self._store!r}: its outcome is unknown: {error}.",
            store=self._store,
            reason=str(error),
        )

    def _unavailable(self, error: Exception) -> StoreUnavailable:
        told = str(error)
        if "no such table" in told:
            told += f" (run `migrate --database={self._using} coordination`)"
        return StoreUnavailable(
            f"Store {self._store!r} in database {self._using!r}: not applied: {told}.",
            store=self._store,
            reason=told,
        )


def _execute_waiting(raw: sqlite3.Connection, statement: str, wait_ms: int) -> None:
    """Run a statement that waits for the file's lock, which another greenlet may hold."""
    if not runtime.uses_greenlets():
        raw.execute(statement)
        return
    # SQLite's own wait would block all greenlets, and so the one that has to commit first.
    raw.execute("PRAGMA busy_timeout = 0")
    try:
        retry_while_busy(lambda: raw.execute(statement), clock.monotonic() + wait_ms / 1000)
    finally:
        raw.execute(f"PRAGMA busy_timeout = {wait_ms}")
