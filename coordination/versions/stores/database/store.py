"""Stores the values of `optimistic()` in a database.

Each attempt is a transaction on Django's connection, and ends with the version check. A conflict
therefore rolls back every query that the caller's `with` block ran on that connection.

Under READ COMMITTED, PostgreSQL waits for a concurrent writer to commit, and then checks the
version that this writer left. Under stricter isolation, PostgreSQL rejects the write with a
serialization failure. SQLite allows one writer at a time, and rejects a write if another
transaction has committed since this one read.
"""

from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from functools import partial
from typing import Any

import django.db
from django.db import connections, transaction

from coordination import conf
from coordination.connections.database_errors import ErrorKind, classify, is_transient
from coordination.connections.django_db import database, deadlines, lost_sessions, stray_writes
from coordination.connections.django_db.database import ConnectionLost, Statement, StatementError
from coordination.connections.django_db.deadlines import atomic_with_commit_deadline, lift_deadline
from coordination.exceptions import ConflictError, OutcomeUnknown, StoreUnavailable
from coordination.versions.core.types import ABSENT, AttemptConflict, VersionSnapshot
from coordination.versions.stores.database.statements import (
    SqlTemplate,
    VersionStatements,
    statements_of,
)

SNAPSHOT_ISOLATION_LEVELS = ("repeatable read", "serializable")
"""The isolation levels at which a transaction never sees commits made after it started."""

ISOLATION = SqlTemplate("SELECT current_setting('transaction_isolation')", ())

Rows = Sequence[tuple[Any, ...]]


class DatabaseVersionStore:
    """Implements `VersionStore` for PostgreSQL and SQLite."""

    def __init__(self, alias: str, *, using: str) -> None:
        self.alias = alias
        self._using = using

    @contextmanager
    def block(self) -> Iterator[None]:
        """Run one optimistic attempt inside `atomic()` on the store's database.

        If a transaction is already open, the attempt uses a savepoint.
        """
        progress: list[str] | None = None
        try:
            with atomic_with_commit_deadline(self._using):
                progress = []
                # This callback runs first, so errors from later on_commit callbacks are not the
                # attempt's.
                transaction.on_commit(partial(self._committed, progress), using=self._using)
                yield
                progress.append("body")
        except django.db.Error as error:
            if not is_transient(error):
                raise
            if progress is None:
                raise self._unavailable(error) from error
            if progress != ["body"]:
                raise
            if self.is_conflict(error):
                raise AttemptConflict from error
            raise OutcomeUnknown(
                f"It is unknown whether database {self._using!r} committed the attempt to update "
                f"the optimistic() value: {error}",
                store=self.alias,
                reason=str(error),
            ) from error

    def _committed(self, progress: list[str]) -> None:
        progress.append("committed")
        lift_deadline(self._using)

    def may_see_newer(self) -> bool:
        """Return False inside an outer transaction that reads from a fixed snapshot.

        That is the case under REPEATABLE READ and on SQLite.
        """
        connection = connections[self._using]
        if len(connection.atomic_blocks) < 2:
            return True
        if connection.vendor != "postgresql":
            return False
        ((level,),) = self._run(ISOLATION)
        return level not in SNAPSHOT_ISOLATION_LEVELS

    def read(self, name: str) -> VersionSnapshot:
        try:
            rows = self._run(self._statements.read, name=name)
        except (StatementError, django.db.DatabaseError) as error:
            raise self._unavailable(error) from error
        if not rows:
            return ABSENT
        version, value = rows[0]
        return VersionSnapshot(version=version, value="null" if value is None else value)

    def write(self, name: str, snapshot: VersionSnapshot, value: str, *, call: str) -> bool:
        stray_writes.require_joined(self._using, "This change of an optimistic() value")
        statements = self._statements.update if snapshot.version else self._statements.insert
        values = {"name": name, "value": value, "version": snapshot.version}
        return self._check(statements, **values, node=conf.current().node, bytes=len(value))

    def is_unchanged(self, name: str, snapshot: VersionSnapshot) -> bool:
        """Return whether the value still matches `snapshot`, and lock it until the commit."""
        statements = self._statements.is_unchanged if snapshot.version else self._statements.absent
        return self._check(statements, name=name, version=snapshot.version)

    def is_conflict(self, error: BaseException) -> bool:
        """Return whether the error is a write conflict, so that the attempt should be retried.

        Conflicts are ConflictError, a serialization failure, a deadlock, and a busy or locked
        SQLite database.
        """
        if isinstance(error, ConflictError):
            return True
        is_from_query = isinstance(error, StatementError | django.db.Error)
        return is_from_query and classify(error) is ErrorKind.CONFLICT

    @property
    def _statements(self) -> VersionStatements:
        coordinator = self._using == conf.current().transactions.using
        return statements_of(connections[self._using].vendor, with_events=coordinator)

    def _check(self, statements: Sequence[SqlTemplate], **values: Any) -> bool:
        # If the caller's code swallowed a database error, the atomic block is marked for rollback,
        # and Django would roll it back silently.
        connection = connections[self._using]
        connection.validate_no_broken_transaction()
        is_outermost = len(connection.atomic_blocks) == 1 and connection.commit_on_exit
        if is_outermost and connection.vendor == "postgresql":
            # The caller's code has finished, and only the COMMIT follows.
            claim = lost_sessions.claim_transaction(self._using, deadlines.STATEMENT_MS)
            statements = [*(SqlTemplate(sql, ()) for sql in claim), *statements]
        try:
            return bool(self._run(*statements, **values))
        except (StatementError, django.db.DatabaseError) as error:
            if self.is_conflict(error):
                return False
            raise self._unavailable(error) from error

    def _run(self, *statements: SqlTemplate, **values: Any) -> Rows:
        """Run the statements and return the rows of the last one."""
        calls = [(text.sql, [values[name] for name in text.parameters]) for text in statements]
        if connections[self._using].vendor == "postgresql":
            # Unlike a cursor, this has a deadline.
            return self._run_with_deadline([Statement(sql, params) for sql, params in calls])
        with connections[self._using].cursor() as cursor:
            for sql, params in calls:
                cursor.execute(sql, params)
            return list(cursor.fetchall())

    def _run_with_deadline(self, statements: Sequence[Statement]) -> Rows:
        deadline_ms = deadlines.STATEMENT_MS
        try:
            return database.run(self._using, *statements, deadline_ms=deadline_ms)[-1].rows
        except ConnectionLost as lost:
            # The connection was lost before the commit, so nothing will ever be applied.
            raise self._unavailable(lost) from lost

    def _unavailable(self, error: Exception) -> StoreUnavailable:
        reason = str(error).strip()
        if classify(error) is ErrorKind.MISSING_SCHEMA:
            reason += f" (run `migrate --database={self._using} coordination`)"
        return StoreUnavailable(
            f"database {self._using!r}: {reason}", store=self.alias, reason=reason
        )
