"""Stores, in the background, the endings that only a block's own process knows."""

import atexit
import logging
from collections.abc import Sequence
from contextlib import closing, suppress
from dataclasses import replace
from typing import Final

from coordination import conf, runtime
from coordination.connections.database_errors import StatementError, is_transient
from coordination.connections.django_db import database
from coordination.connections.postgresql.connection import PostgreSQLConnectionLost
from coordination.connections.postgresql.pool import PostgreSQLPool
from coordination.runtime import clock, testmode
from coordination.transactions.core.endings import EndingCount
from coordination.transactions.endings import statements

logger = logging.getLogger(__name__)

PENDING_MAX: Final = 1_000
"""Further counts lose their name and error."""
PAUSE_S: Final = 2.0
"""The least time between two writes of a process."""
RETRY_S: Final = 10.0
WRITE_S: Final = 5.0
EXIT_S: Final = 1.0


def is_enabled() -> bool:
    """Return whether to report. In a test, the write could outlive the test's database."""
    return not testmode.active() and database.is_postgresql(conf.current().transactions.using)


class Reporter:
    """A bounded buffer. It has a thread only while it has work, and connects for each write."""

    def __init__(self) -> None:
        self._reset_after_fork()
        self._thread = runtime.BackgroundThread(
            "concord-commit-counts", self._run, has_work=self._has_work, is_optional=True
        )
        runtime.register(after_fork=self._reset_after_fork)

    def _reset_after_fork(self) -> None:
        self._pending: dict[object, EndingCount] = {}
        self._is_exiting = False
        self._has_exit_handler = False

    def add(self, count: EndingCount) -> None:
        """Have a count stored soon. This does no I/O."""
        runtime.check_fork()
        with self._thread.mutex:
            self._buffer(count)
            if not self._has_exit_handler:  # a pool's child drops those that it has inherited
                self._has_exit_handler = True
                atexit.unregister(self._flush_at_exit)
                atexit.register(self._flush_at_exit)
        self._thread.start()

    def _buffer(self, count: EndingCount) -> None:
        key: object = count.key
        if key not in self._pending and len(self._pending) >= PENDING_MAX:
            key = count.ending
            count = replace(count, name="", error="")
        earlier = self._pending.get(key)
        self._pending[key] = count if earlier is None else earlier.plus(count)

    def _has_work(self) -> bool:
        return bool(self._pending)

    def _run(self) -> None:
        with self._thread.mutex:
            counts = list(self._pending.values())
            self._pending = {}
        must_retry = bool(counts) and not _write(counts)
        with self._thread.mutex:
            if must_retry and not self._is_exiting:
                for count in counts:
                    self._buffer(count)
            self._thread.changed.wait_for(self._must_hurry, RETRY_S if must_retry else PAUSE_S)

    def _must_hurry(self) -> bool:
        return self._is_exiting or self._thread.should_stop()

    def _flush_at_exit(self) -> None:
        runtime.check_fork()
        with self._thread.mutex:
            self._is_exiting = True
            self._thread.changed.notify_all()
        self._thread.join(EXIT_S)


def _write(counts: Sequence[EndingCount]) -> bool:
    """Return False if the counts were not stored, and a later attempt may succeed."""
    using = conf.current().transactions.using
    until = clock.monotonic() + WRITE_S
    try:
        connection = PostgreSQLPool(using, store=using).open(until, prepares=False)
    except PostgreSQLConnectionLost:
        return False
    with closing(connection):
        params = [statements.to_json(counts).encode(), str(clock.time_ms()).encode()]
        try:
            connection.run(statements.ADD_REPORTED.encode(), params, until)
        except StatementError as error:
            logger.debug("The counts of failed commits were not stored: %s", error)
            return not is_transient(error)
        except PostgreSQLConnectionLost:
            return True  # they may be stored, and must not count twice
        with suppress(StatementError, PostgreSQLConnectionLost):
            connection.run(statements.PRUNE.encode(), (), until)  # there may be no observer
    return True


report: Final = Reporter().add
