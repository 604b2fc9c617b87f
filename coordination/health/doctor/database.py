"""Check a database: connectivity, version, prepared transactions, durability and migrations."""

import pkgutil
from collections.abc import Iterable, Iterator
from dataclasses import dataclass
from importlib import import_module
from typing import Any

from django.core.checks import CheckMessage, Error, Warning  # noqa: A004
from django.db import DatabaseError, connections
from django.db import Error as DjangoError
from django.db.backends.base.base import BaseDatabaseWrapper
from django.db.migrations.loader import MigrationLoader
from django.db.migrations.recorder import MigrationRecorder

from coordination import conf
from coordination.celery_outbox.operator.databases import needs_table as needs_celery_table
from coordination.connections.django_db.own_atomic import OwnAtomic
from coordination.connections.postgresql.pooler_detection import (
    is_transaction_pooler,
    mixes_prepared_statements,
)
from coordination.health.causes import Cause
from coordination.health.doctor import (
    Probe,
    connection_budget,
    failed_probe,
    read_only_hint,
    sequences,
)
from coordination.health.doctor.connection_budget import Needs
from coordination.health.doctor.database_roles import (
    DatabaseRole,
    Roles,
    required_tables,
    tables_of,
)
from coordination.kernel.server_advice import ENABLE_PREPARE, PREPARED_MIN
from coordination.routers import has_locks, migrate_advice, vendor_supports
from coordination.transactions.participants.registry import participants_by_alias

VERSION_MIN = 150_000
MISSING_SCHEMA_ID = "concord.W123"
PREPARED_SHARE_MAX = 0.8
_CELERY_MODELS = ("CeleryMessage", "CeleryWorker", "CeleryBroker", "CeleryPurge", "CeleryRollup")
_CELERY_SAVE = "concord_celery_save_row"
_ENTER = "concord_enter"
"""The name of the SQL function that starts a participant's part (branch) of a transaction.

If the function is missing, a participant that uses PREPARE TRANSACTION (mode `xa`) always votes no.
"""
_STATUS_SQL = """
SELECT current_setting('server_version_num')::int, current_setting('server_version'),
       current_setting('max_prepared_transactions')::int,
       (SELECT count(*) FROM pg_prepared_xacts),
       current_setting('fsync'), current_setting('synchronous_commit'),
       current_setting('transaction_read_only')::bool,
       (SELECT count(*) FROM pg_stat_replication
        WHERE current_setting('synchronous_standby_names') = ''),
       current_setting('server_encoding')
"""


@dataclass(frozen=True, slots=True)
class PostgresServerStatus:
    """A PostgreSQL server's settings and usage, in the column order of `_STATUS_SQL`."""

    number: int
    version: str
    prepared_max: int
    prepared: int
    fsync: str
    synchronous_commit: str
    read_only: bool = False
    async_standbys: int = 0
    """The number of asynchronous standbys, which commits do not wait for."""
    encoding: str = "UTF8"


def roles_of(alias: str) -> Roles:
    """Return the roles that the database `alias` has in Concord."""
    roles = {DatabaseRole(one.mode) for one in participants_by_alias().get(alias, ())}
    if alias == conf.current().transactions.using and vendor_supports(alias, "transaction"):
        roles.add(DatabaseRole.COORDINATOR)
    if alias in conf.current().atomic_databases and vendor_supports(alias, "barrier"):
        roles.add(DatabaseRole.BLOCK)
    if has_locks(alias):
        roles.add(DatabaseRole.LOCKS)
    return frozenset(roles)


def probe(alias: str, roles: Roles, needs: Needs | None = None) -> Probe:
    """Check one database. An unreachable database is reported, not raised.

    `alias` is its key in DATABASES. `roles` says what Concord uses the database for, such as locks,
    and so which checks apply; see `roles_of`. `needs` is compared with the connection limits.
    """
    name = f"database {alias}"
    connection = connections[alias]
    try:
        with connection.cursor() as cursor:
            detail: str = connection.vendor
            messages: list[CheckMessage] = []
            if connection.vendor == "postgresql":
                detail, messages = _check_postgresql(cursor, alias, roles, needs or {})
            if missing := _first_missing(connection, cursor, roles):
                messages.append(_missing_schema_warning(alias, missing))
            elif connection.vendor == "postgresql":
                messages += sequences.check(cursor, alias)
    except DjangoError as error:
        # psycopg's message spans several lines.
        reason = " ".join(str(error).split())
        return failed_probe(
            name, Cause.DATABASE_UNREACHABLE, alias=alias, error=reason, check_id="concord.W120"
        )
    return Probe(name=name, answered=True, detail=detail, messages=tuple(messages))


def _check_postgresql(
    cursor: Any, alias: str, roles: Roles, needs: Needs
) -> tuple[str, list[CheckMessage]]:
    """Return a description of the server, and its problems.

    Django's cursor is used, because Concord's own statements fail behind a misconfigured pooler.
    """
    cursor.execute(_STATUS_SQL)
    status = PostgresServerStatus(*cursor.fetchone())
    is_pooled = bool(roles) and is_transaction_pooler(alias)
    # A pooler decides itself how many connections it opens.
    limits = connection_budget.read_limits(cursor, alias, {} if is_pooled else needs)
    detail = _describe(status, connection_budget.describe(limits))
    messages = list(check_server(alias, roles, status, is_pooled=is_pooled))
    if DatabaseRole.LOCKS in roles and not status.read_only:
        detail += _restore_detection_note(alias)
    if roles:
        messages += connection_budget.check(alias, limits)
    if is_pooled:
        detail += ", behind a connection pooler in transaction mode"
        messages += [_pooler_error(alias)] if mixes_prepared_statements(alias) else []
    return detail, messages


def _describe(status: PostgresServerStatus, connections_in_use: str) -> str:
    lagging = f", asynchronous standbys: {status.async_standbys}" if status.async_standbys else ""
    return (
        f"PostgreSQL {status.version}, {status.prepared} of {status.prepared_max} prepared "
        f"transactions and {connections_in_use}, "
        f"fsync {status.fsync}, synchronous_commit {status.synchronous_commit}{lagging}"
    )


def check_server(
    alias: str, roles: Roles, status: PostgresServerStatus, *, is_pooled: bool = False
) -> Iterator[CheckMessage]:
    """Yield an error or warning for each server problem that affects Concord's use of a database.

    `roles` says what Concord uses the database `alias` for, such as locks; see `roles_of`.
    """
    if roles and status.number < VERSION_MIN:
        yield Error(
            f"The database {alias!r} runs PostgreSQL {status.version}, which is too old.",
            hint="Upgrade to PostgreSQL 15 or later.",
            id="concord.E121",
        )
    if roles and status.read_only:
        yield Error(
            f"The database {alias!r} is read-only. Either its address points to a standby, or it "
            "was configured as read-only.",
            hint=_writable_hint(alias, is_pooled=is_pooled),
            id="concord.E136",
        )
    blocks_prepare = DatabaseRole.BLOCK in roles and alias not in conf.current().never_prepare
    if DatabaseRole.XA in roles and status.prepared_max < PREPARED_MIN:
        yield xa_limit_message(alias, status.prepared_max)
    elif blocks_prepare and 0 < status.prepared_max < PREPARED_MIN:  # E292 decides about 0
        yield Warning(
            f"max_prepared_transactions is only {status.prepared_max} in the database {alias!r}, "
            "which is in ATOMIC_DATABASES. Concurrent commits beyond that number fail.",
            hint=ENABLE_PREPARE,
            id="concord.W122",
        )
    is_nearly_full = status.prepared > PREPARED_SHARE_MAX * status.prepared_max > 0
    if is_nearly_full and (DatabaseRole.XA in roles or blocks_prepare):
        yield Warning(
            f"The server of the database {alias!r} has {status.prepared} of {status.prepared_max} "
            "prepared transactions in use. At the limit, every new branch on this server votes "
            "no.",
            hint="List them with SELECT * FROM pg_prepared_xacts ORDER BY prepared. For details "
            "on Concord's own (cc:... and cd:...), run manage.py concord resolve.",
            id="concord.W132",
        )
    if roles and status.encoding != "UTF8":
        yield _encoding_warning(alias, status.encoding)
    if roles:
        yield from _check_durability(
            alias, fsync=status.fsync, synchronous_commit=status.synchronous_commit
        )


def _writable_hint(alias: str, *, is_pooled: bool) -> str:
    hint = read_only_hint(f"DATABASES[{alias!r}]")
    if "," in str(connections.settings.get(alias, {}).get("HOST")):
        hint += " HOST lists several servers, so set target_session_attrs to read-write in OPTIONS."
    if is_pooled:
        hint += " Then run PgBouncer's RECONNECT command."
    return hint


def _check_durability(alias: str, *, fsync: str, synchronous_commit: str) -> Iterator[CheckMessage]:
    """Warn if a crash of a server with these settings can lose committed transactions."""
    fixes = []
    if synchronous_commit == "off":
        fixes.append(
            "Turn synchronous_commit on. Concord overrides it for its own commits, but a crash can "
            "lose your last transactions, with their messages, tasks and counter changes."
        )
    if fsync == "off" and alias not in conf.current().durable_databases:
        fixes.append(
            "Turn fsync on or, if the provider's storage makes commits durable without it, add "
            f"{alias!r} to COORDINATION['DURABLE_DATABASES']. Losing a vote or an outcome breaks "
            "atomicity."
        )
    if fixes:
        yield Warning(
            f"The database {alias!r} can lose committed transactions in a crash (fsync {fsync}, "
            f"synchronous_commit {synchronous_commit}).",
            hint=" ".join(fixes),
            id="concord.W128",
        )


def _restore_detection_note(alias: str) -> str:
    """Return a clause for the description of a primary that withholds the WAL functions, or "".

    Such a server manages its storage in its own way, so a restore may keep the timeline.
    """
    try:
        with OwnAtomic(alias), connections[alias].cursor() as cursor:
            cursor.execute("SELECT pg_walfile_name(pg_current_wal_insert_lsn())")
    except DatabaseError:
        return ", no WAL functions (a snapshot restored while no observer runs may go unnoticed)"
    return ""


def xa_limit_message(alias: str, prepared_max: int) -> CheckMessage:
    """Return the message for xa participants on a server with too few prepared transactions."""
    kind, check_id = (Error, "E122") if prepared_max == 0 else (Warning, "W122")
    return kind(
        f"max_prepared_transactions is only {prepared_max} in the database {alias!r}, "
        "which xa participants use.",
        hint=f"{ENABLE_PREPARE} Set it to max_connections if every connection may "
        "prepare a transaction. If you cannot change it, use participants that need no "
        'prepared transactions: mode="last" for one participant of a transaction, TCC classes, '
        "or sagas of Saga classes.",
        id=f"concord.{check_id}",
    )


def _encoding_warning(alias: str, encoding: str) -> CheckMessage:
    return Warning(
        f"The database {alias!r} has the encoding {encoding}, but Django and Concord need UTF-8. "
        "It can reject names, messages and task results that contain non-ASCII characters.",
        hint="Create a database with `createdb --encoding=UTF8 --template=template0`, and move "
        "the data there with pg_dump and pg_restore.",
        id="concord.W119",
    )


def _pooler_error(alias: str) -> CheckMessage:
    return Error(
        f"The connection pooler in front of the database {alias!r} is in transaction mode and "
        "does not track prepared statements. One process could run another process's statement.",
        hint="Remove prepare_threshold from the database's OPTIONS, or use PgBouncer 1.21 or "
        "later with max_prepared_statements above 0.",
        id="concord.E133",
    )


def known_migrations() -> list[str]:
    """Return the sorted names of Concord's migrations, without the cost of importing them."""
    package, _ = MigrationLoader.migrations_module("coordination")
    if package is None:  # MIGRATION_MODULES disables them
        return []
    modules = pkgutil.iter_modules(import_module(package).__path__)
    return sorted(module.name for module in modules if not module.name.startswith("_"))


def unapplied_migrations(connection: BaseDatabaseWrapper) -> list[str]:
    """Return the names of Concord's migrations that are not applied to this database."""
    applied = MigrationRecorder(connection).applied_migrations()
    return [name for name in known_migrations() if ("coordination", name) not in applied]


def _first_missing(connection: BaseDatabaseWrapper, cursor: Any, roles: Roles) -> list[str]:
    """Return the most basic objects that the database lacks."""
    present = connection.introspection.table_names(cursor, include_views=True)

    def absent(tables: Iterable[str] = (), function: str = "") -> list[str]:
        names = [table for table in tables if table not in present]
        if function and connection.vendor == "postgresql":
            cursor.execute("SELECT to_regproc(%s) IS NULL", [function])
            names += [f"{function}()"] if cursor.fetchone()[0] else []
        return names

    if tables := absent(required_tables(roles)):
        return tables
    prepares = roles & {DatabaseRole.XA, DatabaseRole.BLOCK, DatabaseRole.COORDINATOR}
    if prepares and (functions := absent(function=_ENTER)):
        return functions
    if needs_celery_table(connection.alias) and (
        of_outbox := absent(tables_of(_CELERY_MODELS), _CELERY_SAVE)
    ):
        return of_outbox
    return [f"the migration {name}" for name in unapplied_migrations(connection)] if roles else []


def _missing_schema_warning(alias: str, missing: list[str]) -> CheckMessage:
    return Warning(
        f"The database {alias!r} is missing {', '.join(missing)}.",
        hint=migrate_advice(alias),
        id=MISSING_SCHEMA_ID,
    )
