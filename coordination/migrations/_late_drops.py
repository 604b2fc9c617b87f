"""Drops a reversed migration's functions and tables once no call can need them.

PostgreSQL does not lock a function that is running. A call that began before the reverse therefore
goes on with the newer definition, and would fail if its helpers and tables were gone.
"""

import logging
import time
from collections.abc import Sequence
from typing import Protocol, runtime_checkable

from django.db import migrations
from django.db.backends.base.base import BaseDatabaseWrapper
from django.db.backends.base.schema import BaseDatabaseSchemaEditor
from django.db.migrations.recorder import MigrationRecorder

from coordination.migrations._lock_attempts import describe_sessions, run_with_short_locks
from coordination.runtime import clock

logger = logging.getLogger(__name__)

WAIT_S = 15.0
POLL_S = 0.1

# An idle transaction counts too, because it may have cached a definition. Autovacuum has no user.
# A transaction that has only asked for an advisory lock may be that of the next `migrate`.
_OPEN_TRANSACTIONS = """
SELECT pid, virtualxid FROM pg_locks JOIN pg_stat_activity a USING (pid)
WHERE virtualxid = virtualtransaction AND datname = current_database()
    AND usesysid IS NOT NULL AND pid <> pg_backend_pid()
    AND (query !~* 'pg_advisory_(xact_)?lock' OR query ~ 'concord_'
        OR EXISTS (SELECT FROM pg_locks l WHERE l.pid = a.pid AND l.locktype = 'relation'))"""


@runtime_checkable
class DropsLate(Protocol):
    """An operation whose reverse leaves objects behind. It must be able to run again over them."""

    def late_drops(self, schema_editor: BaseDatabaseSchemaEditor) -> list[str]:
        """Return the statements that drop those objects from this PostgreSQL database."""


def drop_when_unused(
    migration: migrations.Migration, schema_editor: BaseDatabaseSchemaEditor, drops: Sequence[str]
) -> None:
    """Run `drops` after the reverse has committed, and the transactions before it have ended."""
    connection = schema_editor.connection
    sql = "; ".join(drops)
    if schema_editor.collect_sql:
        note = "-- `migrate` first commits, and waits for the open transactions:"
        schema_editor.collected_sql.append(note)
        schema_editor.execute(sql, params=None)
        return
    recorder = MigrationRecorder(connection)
    key = (migration.app_label, migration.name)

    def drop_unless_reapplied(editor: BaseDatabaseSchemaEditor) -> None:
        if key not in recorder.applied_migrations():
            editor.execute(sql, params=None)

    def wait_and_drop() -> None:
        if pids := _wait_for_open_transactions(connection):
            logger.warning(
                "Migration %s is reversed, but %s may still use its objects. They do no harm. "
                "To remove them later, run: %s",
                migration.name,
                describe_sessions(connection, pids),
                sql,
            )
        else:
            run_with_short_locks(schema_editor, drop_unless_reapplied, tables=())

    connection.on_commit(wait_and_drop)


def _wait_for_open_transactions(connection: BaseDatabaseWrapper) -> list[int]:
    """Wait for the transactions that are open now. Return the pids of those that outlast that."""
    give_up_at = clock.monotonic() + WAIT_S
    remaining = _open_transactions(connection)
    while remaining and clock.monotonic() < give_up_at:
        time.sleep(POLL_S)
        remaining &= _open_transactions(connection)
    return [pid for pid, _ in remaining]


def _open_transactions(connection: BaseDatabaseWrapper) -> set[tuple[int, str]]:
    with connection.cursor() as cursor:
        cursor.execute(_OPEN_TRANSACTIONS)
        return set(cursor.fetchall())
