"""The SQL that reads and writes the values of `optimistic()`, for each database vendor.

Each operation in `VersionStatements` is a tuple of statements, the last of which returns a row if
the version check passed. On PostgreSQL, the statement that writes a value also records the write in
the event table, if that table exists.
"""

from dataclasses import dataclass, replace
from functools import cache


@dataclass(frozen=True, slots=True)
class SqlTemplate:
    """One SQL statement and the names of its parameters, in order."""

    sql: str
    parameters: tuple[str, ...]


@dataclass(frozen=True, slots=True, kw_only=True)
class VersionStatements:
    """The SQL statements for each operation on an optimistic value.

    The statements in one tuple are sent to the database together.
    """

    read: SqlTemplate
    insert: tuple[SqlTemplate, ...]
    update: tuple[SqlTemplate, ...]
    is_unchanged: tuple[SqlTemplate, ...]
    absent: tuple[SqlTemplate, ...]


READ = SqlTemplate("SELECT version, value FROM concord_optimistic WHERE name = %s", ("name",))
INSERT = """
INSERT INTO concord_optimistic (name, version, value, changed_at) VALUES (%s, 1, {value}, {now})
ON CONFLICT (name) DO NOTHING RETURNING name, version
"""
UPDATE = """
UPDATE concord_optimistic SET value = {value}, version = version + 1, changed_at = {now}
WHERE name = %s AND version = %s RETURNING name, version
"""
IS_UNCHANGED = "SELECT 1 FROM concord_optimistic WHERE name = %s AND version = %s"
ABSENT = SqlTemplate(
    "SELECT 1 WHERE NOT EXISTS (SELECT 1 FROM concord_optimistic WHERE name = %s)", ("name",)
)
# An event with this version can only exist if the row was deleted outside Concord.
WITH_EVENT = """
WITH moved AS ({change}), emitted AS (
    INSERT INTO concord_event_row (kind, object, name, version, node, data)
    SELECT 'optimistic.set', 'optimistic', name, version, %s,
        jsonb_build_object('bytes', %s::bigint)
    FROM moved ON CONFLICT (object, name, version) DO NOTHING
) SELECT version FROM moved
"""
# A missing row cannot be locked. Readers share an advisory lock that an INSERT takes exclusively.
EXCLUSIVE_LOCK = SqlTemplate(
    "SELECT pg_advisory_xact_lock(hashtextextended(%s, 1131371811))", ("name",)
)
SHARED_LOCK = SqlTemplate(
    "SELECT pg_advisory_xact_lock_shared(hashtextextended(%s, 1131371811))", ("name",)
)


@cache
def statements_of(vendor: str, *, with_events: bool) -> VersionStatements:
    """Return the SQL statements of `optimistic()` for a Django database `vendor`.

    With `with_events`, a write on PostgreSQL also inserts a row into the event table.
    """
    if vendor != "postgresql":
        now, value = "strftime('%%Y-%%m-%%d %%H:%%M:%%f', 'now')", "%s"
    else:
        now, value = "clock_timestamp()", "%s::jsonb"
    plain = VersionStatements(
        read=READ,
        insert=(SqlTemplate(INSERT.format(now=now, value=value), ("name", "value")),),
        update=(SqlTemplate(UPDATE.format(now=now, value=value), ("value", "name", "version")),),
        is_unchanged=(SqlTemplate(IS_UNCHANGED, ("name", "version")),),
        absent=(ABSENT,),
    )
    if vendor != "postgresql":
        return plain
    (insert,), (update,) = plain.insert, plain.update
    if with_events:
        insert, update = _with_event(insert), _with_event(update)
    return replace(
        plain,
        insert=(EXCLUSIVE_LOCK, insert),
        update=(update,),
        # Block writers between this check and the commit.
        is_unchanged=(SqlTemplate(f"{IS_UNCHANGED} FOR SHARE", ("name", "version")),),
        absent=(SHARED_LOCK, ABSENT),
    )


def _with_event(change: SqlTemplate) -> SqlTemplate:
    return SqlTemplate(WITH_EVENT.format(change=change.sql), (*change.parameters, "node", "bytes"))
