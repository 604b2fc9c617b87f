"""Builds a PostgreSQL index without blocking writes."""

import logging
import threading
import time
from collections.abc import Iterator
from contextlib import closing, contextmanager

from django.db import Error, connections
from django.db.backends.base.base import BaseDatabaseWrapper
from django.db.backends.base.schema import BaseDatabaseSchemaEditor

from coordination.migrations._lock_attempts import (
    ATTEMPT_MS,
    REPORT_EVERY_S,
    describe_sessions,
    is_lock_failure,
    own_transaction,
    run_with_short_locks,
    timeouts,
)
from coordination.runtime import clock

logger = logging.getLogger(__name__)

SMALL_TABLE_BYTES = 256 * 1024
"""An ordinary build on such a table takes milliseconds, and need not wait for a dump."""
FIRST_REPORT_S = 3.0
POLL_S = 0.5

_STATE = """
SELECT (SELECT indisvalid FROM pg_index WHERE indexrelid = to_regclass(%s)),
    pg_relation_size(%s::regclass)"""
_IS_BEING_BUILT = """
SELECT EXISTS (SELECT FROM pg_stat_progress_create_index
    WHERE datname = current_database() AND index_relid = to_regclass(%s))"""


def build_index(
    schema_editor: BaseDatabaseSchemaEditor, create_sql: str, *, name: str, table: str
) -> None:
    """Run a `CREATE INDEX` statement unless the index is valid. Replace an invalid one."""
    concurrent_sql = create_sql.replace("INDEX", "INDEX CONCURRENTLY", 1)
    if schema_editor.collect_sql:
        schema_editor.execute(concurrent_sql, params=None)
        return
    connection = schema_editor.connection
    if connection.get_autocommit():
        _wait_for_earlier_build(connection, name)
    with connection.cursor() as cursor:
        cursor.execute(_STATE, [name, table])
        is_valid, table_bytes = cursor.fetchone()
    if is_valid:
        return
    if not connection.get_autocommit():  # PostgreSQL refuses CONCURRENTLY in a transaction.
        sql = f"DROP INDEX IF EXISTS {name}; {create_sql}"
        run_with_short_locks(schema_editor, lambda editor: editor.execute(sql, None), tables=())
        return
    is_cheap = is_valid is None and table_bytes <= SMALL_TABLE_BYTES
    if is_cheap and _build_if_unused(schema_editor, create_sql, table):
        return
    with timeouts(schema_editor, lock_ms=0), _reporting_waits(connection, name):
        schema_editor.execute(f"DROP INDEX CONCURRENTLY IF EXISTS {name}")
        schema_editor.execute(concurrent_sql, params=None)
        if table_bytes > SMALL_TABLE_BYTES:
            schema_editor.execute(f"ANALYZE {table}")  # An expression has no statistics yet.


def _wait_for_earlier_build(connection: BaseDatabaseWrapper, name: str) -> None:
    """Wait while the server continues the build of a killed `migrate`, to avoid a deadlock."""
    report_at = clock.monotonic()
    while True:
        with connection.cursor() as cursor:
            cursor.execute(_IS_BEING_BUILT, [name])
            if not cursor.fetchone()[0]:
                return
        if clock.monotonic() >= report_at:
            logger.warning("The session of an earlier migrate is still building index %s.", name)
            report_at = clock.monotonic() + REPORT_EVERY_S
        time.sleep(POLL_S)


def _build_if_unused(schema_editor: BaseDatabaseSchemaEditor, create_sql: str, table: str) -> bool:
    """Build the index the ordinary way, unless the table has a writer. Return whether it did."""
    try:
        with own_transaction(schema_editor) as editor, timeouts(editor, lock_ms=ATTEMPT_MS):
            editor.execute(f"LOCK TABLE {table} IN SHARE MODE NOWAIT")
            editor.execute(create_sql, params=None)
    except Error as error:
        if not is_lock_failure(error):
            raise
        return False
    return True


@contextmanager
def _reporting_waits(connection: BaseDatabaseWrapper, name: str) -> Iterator[None]:
    """Log what the build waits for. The wait blocks no request, so it has no limit."""
    with connection.cursor() as cursor:
        cursor.execute("SELECT pg_backend_pid()")
        (pid,) = cursor.fetchone()
    finished = threading.Event()

    def report() -> None:
        pause_s = FIRST_REPORT_S
        while not finished.wait(pause_s):
            logger.warning("Index %s is %s.", name, _describe_build(connection.alias, pid))
            pause_s = REPORT_EVERY_S

    threading.Thread(target=report, name="concord-index-report", daemon=True).start()
    try:
        yield
    finally:
        finished.set()


def _describe_build(using: str, pid: int) -> str:
    try:
        with closing(connections[using]) as connection, connection.cursor() as cursor:
            cursor.execute("SELECT pg_blocking_pids(%s)", [pid])
            (blockers,) = cursor.fetchone()
            if not blockers:
                return "still being built"
            return f"waiting for {describe_sessions(connection, blockers)}; writes are not blocked"
    except Error as error:
        return f"not finished, and a second connection could not find out why: {error}"
