"""Builds a PostgreSQL index without blocking writes for long."""

import logging
import time
from functools import partial

from django.db import Error, OperationalError
from django.db.backends.base.base import BaseDatabaseWrapper
from django.db.backends.base.schema import BaseDatabaseSchemaEditor

from coordination.migrations._build_monitor import BuildMonitor, advisory_blockers
from coordination.migrations._lock_attempts import (
    ATTEMPT_MS,
    REPORT_EVERY_S,
    describe_sessions,
    is_lock_failure,
    lock_tables,
    own_transaction,
    run_with_short_locks,
    timeouts,
)
from coordination.runtime import clock

logger = logging.getLogger(__name__)

SMALL_TABLE_BYTES = 256 * 1024
"""An ordinary build on such a table takes milliseconds, and need not wait for a dump."""
BLOCKING_BUILD_MS = ATTEMPT_MS
"""How long an ordinary build may block writes when an advisory lock prevents a concurrent one."""
ADVISORY_WAIT_S = 2.0
"""A shorter wait for an advisory lock is taken for the site's ordinary work."""
ADVISORY_GIVE_UP_S = 30.0
POLL_S = 0.5

_STATE = """
SELECT (SELECT indisvalid FROM pg_index WHERE indexrelid = to_regclass(%s)),
    pg_relation_size(%s::regclass)"""
_BUILDER = """
SELECT pid FROM pg_stat_progress_create_index
WHERE datname = current_database() AND index_relid = to_regclass(%s)"""


class _BuildTooSlow(Exception):
    """An ordinary build has reached `BLOCKING_BUILD_MS`."""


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
    with timeouts(schema_editor, lock_ms=0):
        build = partial(_build_concurrently, schema_editor, concurrent_sql, name=name)
        blockers = build(after_s=ADVISORY_WAIT_S)
        if blockers and not _build_if_quick(schema_editor, create_sql, name=name, table=table):
            blockers = build(after_s=ADVISORY_GIVE_UP_S)
            if blockers:
                raise OperationalError(
                    f"Index {name} cannot be built while {describe_sessions(connection, blockers)} "
                    "waits for an advisory lock, or holds one in an open transaction. If that lock "
                    "guards migrate, poll pg_try_advisory_lock() outside a transaction instead. "
                    "Then run migrate again."
                )
        if table_bytes > SMALL_TABLE_BYTES:
            schema_editor.execute(f"ANALYZE {table}")  # An expression has no statistics yet.


def _build_concurrently(
    schema_editor: BaseDatabaseSchemaEditor, sql: str, *, name: str, after_s: float
) -> list[int]:
    """Build the index, or return the `advisory_blockers` that prevent it."""
    monitor = BuildMonitor(schema_editor.connection, name, after_s=after_s)
    if monitor.blockers:
        return monitor.blockers
    try:
        with monitor:
            schema_editor.execute(f"DROP INDEX CONCURRENTLY IF EXISTS {name}")
            schema_editor.execute(sql, params=None)
    except Error as error:
        if not monitor.blockers or not is_lock_failure(error):
            raise
        return monitor.blockers
    return []


def _build_if_quick(
    schema_editor: BaseDatabaseSchemaEditor, create_sql: str, *, name: str, table: str
) -> bool:
    """Build the index the ordinary way, which waits for no snapshot. Return whether it did."""

    def drop_invalid(editor: BaseDatabaseSchemaEditor) -> None:
        editor.execute(f"DROP INDEX IF EXISTS {name}")

    def build(editor: BaseDatabaseSchemaEditor) -> None:
        lock_tables(editor, [table], allow_reads=True)
        editor.execute(f"SET LOCAL statement_timeout = {BLOCKING_BUILD_MS}")
        try:
            editor.execute(create_sql, params=None)
        except Error as error:
            if is_lock_failure(error):
                raise _BuildTooSlow from error
            raise

    logger.warning(
        "An advisory lock prevents a concurrent build of index %s. Writes to %s wait up to %g s.",
        name,
        table,
        BLOCKING_BUILD_MS / 1000,
    )
    run_with_short_locks(schema_editor, drop_invalid, tables=[table])
    try:
        run_with_short_locks(schema_editor, build, tables=())
    except _BuildTooSlow:
        return False
    return True


def _wait_for_earlier_build(connection: BaseDatabaseWrapper, name: str) -> None:
    """Wait while the server continues the build of a killed `migrate`, to avoid a deadlock."""
    report_at = clock.monotonic()
    while True:
        with connection.cursor() as cursor:
            cursor.execute(_BUILDER, [name])
            builder = cursor.fetchone()
            if builder is None:
                return
            if advisory_blockers(connection, builder[0], after_s=ADVISORY_WAIT_S):
                cursor.execute("SELECT pg_cancel_backend(%s)", builder)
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
