"""Inserts the later rows of a PostgreSQL transaction together, and knows whether all are intact."""

from typing import Any, Final

from coordination.celery_outbox.core.statement_kinds import StatementKind, kind_of
from coordination.celery_outbox.outgoing import OutgoingTask
from coordination.celery_outbox.sending.new_rows import NewMessages
from coordination.connections import psycopg_patches
from coordination.connections.django_db import patches
from coordination.connections.django_db.transaction_events import has_failed

ROWS_MAX: Final = 200
BYTES_MAX: Final = 1024 * 1024


class RowBuffer:
    """Watches a session's statements, from its transaction's first row until `close`.

    Rows wait only across ordinary queries, so each is inserted under the savepoints of its call.
    """

    def __init__(self, connection: Any) -> None:
        self._connection = connection
        self._session = patches.session_of(connection)
        self._tasks: list[OutgoingTask] = []
        self._size = 0
        self.can_write = False
        """Whether a row was inserted, and only ordinary queries have followed."""
        self.may_have_undone = False
        self.may_have_committed = False
        psycopg_patches.watch_statements(self._session, self._before_statement)

    def add(self, task: OutgoingTask) -> bool:
        """Take a row to insert later. Return False if the caller must insert it now."""
        # The database may reject other text, and that error belongs to this call.
        is_plain = f"{task.task_id}{task.name}{task.queue}".isprintable()
        if self._session is None or not self.can_write or not is_plain:
            self.flush()
            return False
        self._tasks.append(task)
        self._size += len(task.message.body)
        if len(self._tasks) >= ROWS_MAX or self._size >= BYTES_MAX:
            self.flush()
        return True

    def flush(self) -> None:
        """Insert the waiting rows. After an error they still wait, so no commit can miss them."""
        if not self._tasks:
            return
        if has_failed(self._connection):  # only a rollback can follow
            self.may_have_undone = True
        else:
            rows = NewMessages(self._connection.alias)
            rows.save_many_in_transaction(self._connection, self._tasks)
        self._clear()

    def close(self) -> None:
        """Stop watching, and drop the waiting rows."""
        if self._session is not None:
            psycopg_patches.unwatch_statements(self._session)
            self._session = None
        self.may_have_undone |= bool(self._tasks)
        self._clear()

    def _before_statement(self, sql: object) -> None:
        kind = kind_of(sql)
        if kind is StatementKind.QUERY:
            return
        self.can_write = False
        self.may_have_undone |= kind is not StatementKind.SAVEPOINT
        self.may_have_committed |= kind is StatementKind.OTHER
        if kind is StatementKind.ROLLBACK:
            self._clear()
        else:
            self.flush()

    def _clear(self) -> None:
        self._tasks = []
        self._size = 0
