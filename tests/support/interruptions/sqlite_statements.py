"""Treats each SQLite statement as a request, because SQLite has no connection to put a proxy in."""

import sqlite3
from contextlib import closing, suppress
from functools import partial

from django.db.backends.sqlite3.base import SQLiteCursorWrapper

TIMEOUT_S = 19
HURRY = "PRAGMA busy_timeout = 50"


class Statements:
    """Counts the statements of all connections that are opened from now on."""

    def __init__(self, network, patch):
        self._network = network
        self._connect = sqlite3.connect
        self._writers, self._hurried = [], []
        run, execute = self._run, SQLiteCursorWrapper.execute

        class Connection(sqlite3.Connection):
            def execute(self, *args):
                return run(self, super().execute, *args)

        for module in (sqlite3, sqlite3.dbapi2):
            patch.setattr(module, "connect", partial(sqlite3.connect, factory=Connection))
        patch.setattr(
            SQLiteCursorWrapper,
            "execute",
            lambda cursor, *args: run(cursor.connection, partial(execute, cursor), *args),
        )

    def _run(self, connection, execute, sql, *args):
        if sql == f"PRAGMA busy_timeout = {TIMEOUT_S * 1000}" and self._writers:
            # A read, which passes the other writer, restores the project's timeout when it ends.
            self._hurried.append(connection)
            sql = HURRY
        if sql.startswith("PRAGMA") or not (fault := self._network.count_request()):
            return execute(sql, *args)
        statement = Statement(sql, partial(execute, sql, *args), partial(self._lock, connection))
        try:
            fault(statement)
        except BaseException:
            statement.close()
            raise
        return statement.deliver()

    def _lock(self, connection):
        with closing(connection.cursor()) as cursor:
            path = cursor.execute("PRAGMA database_list").fetchone()[2]
            # The project's `timeout`, which cannot be changed from outside an open connection.
            if cursor.execute("PRAGMA busy_timeout").fetchone()[0] == TIMEOUT_S * 1000:
                cursor.execute(HURRY)
                self._hurried.append(connection)
        writer = self._connect(path, timeout=0, isolation_level=None, check_same_thread=False)
        self._writers.append(writer)
        with suppress(sqlite3.OperationalError):  # the caller has the write lock
            writer.execute("BEGIN IMMEDIATE")

    def heal(self):
        while self._writers:
            self._writers.pop().close()
        while self._hurried:
            with suppress(sqlite3.ProgrammingError):  # it is closed
                self._hurried.pop().execute(f"PRAGMA busy_timeout = {TIMEOUT_S * 1000}")


class Statement:
    """What a fault can do with a statement. `freeze` lets another writer lock the file."""

    def __init__(self, sql, execute, freeze):
        self.request, self._execute, self.freeze = sql, execute, freeze
        self._cursor = None

    def deliver(self):
        self._cursor = self._cursor or self._execute()
        return self._cursor

    def close(self):
        """Drop the result, which a traceback would otherwise keep together with its snapshot."""
        if self._cursor:
            self._cursor.close()

    def answer(self):
        return False

    def reject(self):
        error = sqlite3.OperationalError("database or disk is full")
        error.sqlite_errorcode, error.sqlite_errorname = sqlite3.SQLITE_FULL, "SQLITE_FULL"
        raise error
