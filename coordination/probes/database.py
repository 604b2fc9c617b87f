"""One database: reachable, recent, able to prepare transactions, durable, migrated."""

from collections.abc import Iterator, Mapping
from dataclasses import dataclass
from typing import Any

from django.core.checks import CheckMessage, Error, Warning  # noqa: A004
from django.db import Error as DatabaseError
from django.db import connections, router
from django.db.backends.base.base import BaseDatabaseWrapper
from django.db.migrations.loader import MigrationLoader
from django.db.migrations.recorder import MigrationRecorder

from coordination import conf
from coordination.connections.postgresql_lending import (
    lends_by_transaction,
    mixes_prepared_statements,
)
from coordination.probes import Probe
from coordination.routers import has_locks, vendor_supports

VERSION_MIN = 150_000
LACKS_TABLES = "concord.W123"
PREPARED_MIN = 64
CONNECTIONS_SHARE_MAX = 0.8
"""Share of a server's connections beyond which a restart of ours may find none."""
PREPARED_SHARE_MAX = 0.8
_TABLES: Mapping[str, tuple[str, ...]] = {
    "coordinator": ("concord_transaction", "concord_branch", "concord_event"),
    "xa": ("concord_witness",),
    "tcc": ("concord_barrier",),
    "saga": ("concord_barrier",),
    "locks": (
        *("concord_event", "concord_lock", "concord_lock_claim", "concord_lock_answer"),
        *("concord_lock_floor", "concord_counter", "concord_counter_answer"),
    ),
}
_ENTER = "concord_enter"
"""The function that a branch begins with. Without it an xa participant can only vote no."""
_FACTS = """
SELECT current_setting('server_version_num')::int, current_setting('server_version'),
       current_setting('max_prepared_transactions')::int,
       (SELECT count(*) FROM pg_prepared_xacts),
       current_setting('fsync'), current_setting('synchronous_commit'),
       current_setting('max_connections')::int
           - current_setting('superuser_reserved_connections')::int
           - coalesce(current_setting('reserved_connections', true)::int, 0),  -- since 16
       (SELECT count(*) FROM pg_stat_activity WHERE backend_type = 'client backend'),
       current_setting('transaction_read_only')::bool,
       (SELECT count(*) FROM pg_stat_replication
        WHERE current_setting('synchronous_standby_names') = '')
"""


@dataclass(frozen=True, slots=True)
class Facts:
    """What a PostgreSQL server says of itself, in the order of `_FACTS`."""

    number: int
    version: str
    prepared_max: int
    prepared: int
    fsync: str
    synchronous_commit: str
    connections_max: int
    connections: int
    read_only: bool = False
    lagging: int = 0
    """Standbys that no commit waits for."""


def needs_of(alias: str) -> frozenset[str]:
    """Return what Concord does in a database: of ``coordinator``, a mode, ``locks``."""
    found = {str(one.mode) for one in participants_by_alias().get(alias, ())}
    if alias == conf.current().transactions.using and vendor_supports(alias, "transaction"):
        found.add("coordinator")
    if has_locks(alias):
        found.add("locks")
    return frozenset(found)


def participants_by_alias() -> dict[str, list[Any]]:
    """Return the participants registered in this process, by the database they work in."""
    from coordination.transactions.participants import registered

    found: dict[str, list[Any]] = {}
    for one in registered().values():
        if one.place is not None:
            continue  # where it works follows from its arguments
        found.setdefault(one.using, []).append(one)
    return found


def probe(alias: str, needs: frozenset[str]) -> Probe:
    """Ask one database; never raises for one that is down.

    Args:
        alias: Django's alias.
        needs: what Concord does in it: of ``coordinator``, ``xa``, ``tcc`` and ``locks``.
    """
    name = f"database {alias}"
    connection = connections[alias]
    try:
        with connection.cursor() as cursor:
            detail, messages = f"{connection.vendor}", []
            if connection.vendor == "postgresql":
                cursor.execute(_FACTS)
                facts = Facts(*cursor.fetchone())
                detail = _described(facts)
                messages = list(judge(alias, needs, facts))
                if needs and lends_by_transaction(alias):
                    detail += ", behind a pool that lends connections by transaction"
                    messages += [_mixes(alias)] if mixes_prepared_statements(alias) else []
            lacking = _missing(needs, connection.introspection.table_names(cursor))
            if not lacking and "xa" in needs and connection.vendor == "postgresql":
                cursor.execute("SELECT to_regproc(%s) IS NULL", [_ENTER])
                lacking = [f"{_ENTER}()"] if cursor.fetchone()[0] else []
            if not lacking and needs:
                lacking = [f"the migration {name}" for name in unapplied(connection)]
            messages += [_lacks(alias, lacking)] if lacking else []
    except DatabaseError as error:
        # psycopg's message names host and port on lines of their own.
        reason = " ".join(str(error).split())
        message = Warning(
            f"The database {alias!r} does not answer: {reason}",
            hint="Is it running? Are its settings in DATABASES right?",
            id="concord.W120",
        )
        return Probe(name=name, answered=False, detail=reason, messages=(message,))
    return Probe(name=name, answered=True, detail=detail, messages=tuple(messages))


def _described(facts: Facts) -> str:
    lagging = f", {facts.lagging} standby by asynchronous replication" if facts.lagging else ""
    return (
        f"PostgreSQL {facts.version}, {facts.prepared} of {facts.prepared_max} prepared "
        f"transactions and {facts.connections} of {facts.connections_max} connections in use, "
        f"fsync {facts.fsync}, synchronous_commit {facts.synchronous_commit}{lagging}"
    )


def judge(alias: str, needs: frozenset[str], facts: Facts) -> Iterator[CheckMessage]:
    """What is wrong with a server for what Concord needs of it."""
    if needs and facts.number < VERSION_MIN:
        yield Error(
            f"The database {alias!r} is PostgreSQL {facts.version}.",
            hint="PostgreSQL 15 or later is needed.",
            id="concord.E121",
        )
    if needs and facts.read_only:
        yield Error(
            f"The database {alias!r} takes no writes: its address leads to a standby, or it was "
            "made read-only.",
            hint="Let the address lead to the primary. Where HOST names both, set "
            "target_session_attrs to read-write in OPTIONS; tell PgBouncer to RECONNECT.",
            id="concord.E136",
        )
    if "xa" in needs and facts.prepared_max < PREPARED_MIN:
        kind, number_text = (Error, "E122") if facts.prepared_max == 0 else (Warning, "W122")
        yield kind(
            f"max_prepared_transactions is {facts.prepared_max} in the database {alias!r}, where "
            "xa participants work.",
            hint=f"Set it to at least {PREPARED_MIN}, and max_connections no higher than it if "
            "every connection may prepare; then restart PostgreSQL.",
            id=f"concord.{number_text}",
        )
    if "xa" in needs and facts.prepared > PREPARED_SHARE_MAX * facts.prepared_max > 0:
        yield Warning(
            f"The server of the database {alias!r} has {facts.prepared} of {facts.prepared_max} "
            "prepared transactions in use. When none is left every branch there votes no.",
            hint="Who left them: SELECT * FROM pg_prepared_xacts ORDER BY prepared. Those of ours "
            "(cc:...) are told of by manage.py concord resolve.",
            id="concord.W132",
        )
    if needs and "off" in (facts.fsync, facts.synchronous_commit):
        yield Warning(
            f"The database {alias!r} may forget what it committed (fsync {facts.fsync}, "
            f"synchronous_commit {facts.synchronous_commit}).",
            hint="A lost vote or outcome breaks atomicity: turn both on.",
            id="concord.W128",
        )
    if needs and facts.connections > CONNECTIONS_SHARE_MAX * facts.connections_max:
        yield Warning(
            f"The server of the database {alias!r} has {facts.connections} of "
            f"{facts.connections_max} connections in use.",
            hint="Every thread of ours keeps one to each database, and a process that is started "
            "again may find none: raise max_connections, or run fewer threads.",
            id="concord.W130",
        )


def _mixes(alias: str) -> CheckMessage:
    return Error(
        f"The pool in front of the database {alias!r} lends connections by transaction and knows "
        "nothing of prepared statements: one process may run those of another.",
        hint="Remove prepare_threshold from the OPTIONS of the alias, or use PgBouncer 1.21 or "
        "later with max_prepared_statements above 0.",
        id="concord.E133",
    )


def _missing(needs: frozenset[str], present: list[str]) -> list[str]:
    wanted = sorted({table for need in needs for table in _TABLES[need]})
    return [table for table in wanted if table not in present]


def unapplied(connection: BaseDatabaseWrapper) -> list[str]:
    """Our migrations that are not applied there, as after code was deployed without them."""
    known = {node for node in MigrationLoader(None).graph.nodes if node[0] == "coordination"}
    missing = known - set(MigrationRecorder(connection).applied_migrations())
    return [name for _, name in sorted(missing)]


def _lacks(alias: str, missing: list[str]) -> CheckMessage:
    migrate = f"manage.py migrate --database={alias}"
    hint = f"Run {migrate}."
    if not router.allow_migrate(alias, "coordination", model_name="witness"):
        hint = (
            "A router of DATABASE_ROUTERS keeps them out: put "
            "'coordination.routers.CoordinationRouter' before it. Then run "
            f"{migrate} --fake coordination zero, and {migrate}."
        )
    elif missing == [f"{_ENTER}()"]:
        hint = (
            "A router of DATABASE_ROUTERS kept it out when the tables were made. Run "
            f"{migrate} --fake coordination 0001, and {migrate}."
        )
    elif set(missing) <= set(_TABLES["locks"]):
        hint += (
            " If it finds nothing to do, a store was named there after it had run: first "
            f"{migrate} --fake coordination 0002."
        )
    return Warning(
        f"The database {alias!r} lacks {', '.join(missing)}.", hint=hint, id=LACKS_TABLES
    )
