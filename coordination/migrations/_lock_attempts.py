"""Takes a migration's PostgreSQL locks in short attempts.

A request for a table's lock blocks every statement behind it. A migration that simply waited for a
dump would therefore stop the site until the dump ended.
"""

import logging
import time
from collections.abc import Callable, Iterator, Sequence
from contextlib import contextmanager

from django.db import Error, OperationalError
from django.db.backends.base.base import BaseDatabaseWrapper
from django.db.backends.base.schema import BaseDatabaseSchemaEditor

from coordination.connections.database_errors import ErrorKind, classify
from coordination.migrations._postgresql import has_table
from coordination.migrations._recorded import run_deferred_sql
from coordination.runtime import clock

logger = logging.getLogger(__name__)

ATTEMPT_MS = 700
"""Less than the default `deadlock_timeout`, so that a deadlock ends the attempt, not a request."""
AUTOVACUUM_WAIT_MS = 3_000
"""More than the default `deadlock_timeout`, after which PostgreSQL cancels an autovacuum."""
PAUSE_S = 1.3
GIVE_UP_S = 120.0
REPORT_EVERY_S = 15.0

_LOCK_HOLDERS = """
SELECT DISTINCT coalesce(pid, 0) FROM pg_locks l JOIN pg_database d ON d.oid = l.database
WHERE granted AND datname = current_database() AND pid IS DISTINCT FROM pg_backend_pid()
    AND relation IN (SELECT to_regclass(name) FROM unnest(%s::text[]) name)"""
_SESSIONS = """
(SELECT format('session %%s (%%s)', pid, coalesce(nullif(application_name, ''), usename, 'autovacuum'))
    FROM pg_stat_activity WHERE pid = ANY(%s::int[]) ORDER BY xact_start NULLS FIRST LIMIT 3)
UNION ALL
(SELECT format('prepared transaction %%L', gid) FROM pg_prepared_xacts
    WHERE database = current_database() AND 0 = ANY(%s::int[]) ORDER BY prepared LIMIT 3)"""


def run_with_short_locks[T](
    schema_editor: BaseDatabaseSchemaEditor,
    change: Callable[[BaseDatabaseSchemaEditor], T],
    *,
    tables: Sequence[str],
) -> T:
    """Lock `tables` and run `change` in one transaction. Start again whenever a lock is not free.

    Raises OperationalError after `GIVE_UP_S`. `change` then had no effect.
    """
    report_at = clock.monotonic()
    give_up_at = report_at + GIVE_UP_S
    while True:
        try:
            with own_transaction(schema_editor) as editor:
                with timeouts(editor, lock_ms=ATTEMPT_MS):
                    lock_tables(editor, tables)
                    result = change(editor)
                    run_deferred_sql(editor)
                return result
        except Error as error:
            if not is_lock_failure(error):
                raise
            obstacle = _describe_obstacle(schema_editor.connection, tables)
            if clock.monotonic() >= give_up_at:
                raise OperationalError(
                    f"Concord's migration waited {GIVE_UP_S:.0f} s for {obstacle}. "
                    "Run migrate again after that dump or transaction has ended."
                ) from error
        if clock.monotonic() >= report_at:
            logger.warning("The migration is waiting for %s.", obstacle)
            report_at = clock.monotonic() + REPORT_EVERY_S
        time.sleep(PAUSE_S)


def is_lock_failure(error: Error) -> bool:
    """Return whether a statement failed because another transaction was in its way."""
    return classify(error) in (ErrorKind.TIMEOUT, ErrorKind.CONFLICT)


@contextmanager
def own_transaction(schema_editor: BaseDatabaseSchemaEditor) -> Iterator[BaseDatabaseSchemaEditor]:
    """Yield a schema editor with a transaction or savepoint of its own."""
    connection = schema_editor.connection
    with connection.schema_editor(collect_sql=schema_editor.collect_sql) as editor:
        yield editor
    if schema_editor.collect_sql:
        statements = editor.collected_sql
        if editor.atomic_migration and not schema_editor.atomic_migration:
            statements = ["BEGIN;", *statements, "COMMIT;"]
        schema_editor.collected_sql.extend(statements)


@contextmanager
def timeouts(schema_editor: BaseDatabaseSchemaEditor, *, lock_ms: int) -> Iterator[None]:
    """Limit only lock waits, unless `lock_ms` is 0. A role's own timeouts are meant for requests."""
    connection = schema_editor.connection
    is_local = not connection.get_autocommit()
    command = "SET LOCAL" if is_local else "SET"
    restores = []
    for name, value in (("lock_timeout", lock_ms), ("statement_timeout", 0)):
        with connection.cursor() as cursor:
            cursor.execute("SELECT current_setting(%s)", [name])
            (before,) = cursor.fetchone()
        if before != str(value):
            schema_editor.execute(f"{command} {name} = {value}")
            restores.append(f"{command} {name} = '{before}'")
    try:
        yield
    except BaseException:
        if is_local or not connection.is_usable():
            restores.clear()  # The settings end with the transaction or the session.
        raise
    finally:
        for statement in restores:
            schema_editor.execute(statement)


def describe_sessions(connection: BaseDatabaseWrapper, pids: list[int]) -> str:
    """Name the oldest of these sessions. The pid 0 stands for the prepared transactions."""
    with connection.cursor() as cursor:
        cursor.execute(_SESSIONS, [pids, pids])
        return ", ".join(name for (name,) in cursor.fetchall()) or "another transaction"


def lock_tables(
    schema_editor: BaseDatabaseSchemaEditor, tables: Sequence[str], *, allow_reads: bool = False
) -> None:
    """Lock those of the tables that exist. Call this within `run_with_short_locks`."""
    names = ", ".join(table for table in tables if has_table(schema_editor, table))
    if not names:
        return
    # This mode blocks no reads or writes, so it can wait until an autovacuum has given way.
    schema_editor.execute(f"SET LOCAL lock_timeout = {AUTOVACUUM_WAIT_MS}")
    schema_editor.execute(f"LOCK TABLE {names} IN SHARE UPDATE EXCLUSIVE MODE")
    schema_editor.execute(f"SET LOCAL lock_timeout = {ATTEMPT_MS}")
    # `lock_timeout` alone would start again for each table.
    schema_editor.execute(f"SET LOCAL statement_timeout = {ATTEMPT_MS}")
    mode = " IN SHARE MODE" if allow_reads else ""
    schema_editor.execute(f"LOCK TABLE {names}{mode}")
    schema_editor.execute("SET LOCAL statement_timeout = 0")


def _describe_obstacle(connection: BaseDatabaseWrapper, tables: Sequence[str]) -> str:
    with connection.cursor() as cursor:
        cursor.execute(_LOCK_HOLDERS, [list(tables)])
        pids = [pid for (pid,) in cursor.fetchall()]
    return f"{describe_sessions(connection, pids)} to release {', '.join(tables) or 'a lock'}"
