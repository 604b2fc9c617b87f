"""Refuses Concord's statements in a database whose tables have another storage format.

The format is the number in the name of the empty table `concord_format_N`. Unlike a row, a name
survives `flush`, and every role can read it. A process reads it at its first connection to each
database. Only if it differs does the process look at statements: Concord's fail until `migrate`
has run, and the project's own work as before.
"""

import re
import sys
from collections.abc import Collection
from contextlib import closing
from types import FrameType
from typing import Any, Final

from django.db import OperationalError
from django.db.backends.base.base import NO_DB_ALIAS
from django.db.backends.signals import connection_created

from coordination.connections.database_bans import identity
from coordination.connections.django_db import patches
from coordination.connections.django_db.session_setup import run_without_begin
from coordination.exceptions import StoreUnavailable
from coordination.kernel.storage_format import FORMAT, REASON, UNNUMBERED, describe_mismatch

_MARKER: Final = re.compile(r"concord_format_(\d+)")
_OF_EVERY_FORMAT: Final = {"concord_outbox", "concord_witness"}
_LIST_TABLES: Final = {
    "postgresql": r"""
        SELECT relname FROM pg_catalog.pg_class
        WHERE relname LIKE 'concord\_%' AND relkind IN ('r', 'p') AND pg_table_is_visible(oid)""",
    "sqlite": "SELECT name FROM sqlite_master WHERE type = 'table' AND name LIKE 'concord%'",
    "mysql": "SHOW TABLES LIKE 'concord%'",
}
_READS_ANY_FORMAT: Final = (
    "django.core.checks.",
    "django.core.management.commands.migrate",
    "django.db.migrations.",
)

_accepted: set[str] = set()
_in_doubt: set[str] = set()
"""The databases that had another format, or did not answer, when they were last asked."""


class OtherFormat(StoreUnavailable, OperationalError):
    """The store's data has another format than this release reads; nothing was applied.

    It counts as an outage, so that workers keep their messages and resume after `migrate`.
    """


OtherFormat.code = StoreUnavailable.code


def install() -> None:
    """Read the format of each database at this process's first connection to it."""
    connection_created.connect(_read_once, dispatch_uid=__name__)


def format_of(tables: Collection[str]) -> int | None:
    """Return the format of a database with these tables, or None if it has none of Concord's."""
    if numbers := [int(match[1]) for match in map(_MARKER.fullmatch, tables) if match]:
        return max(numbers)
    return None if _OF_EVERY_FORMAT.isdisjoint(tables) else UNNUMBERED


def is_accepted(connection: Any) -> bool:
    """Return whether this process has already found the database usable. Does no I/O."""
    return identity(connection.settings_dict) in _accepted


def require(connection: Any) -> None:
    """Raise OtherFormat unless Concord may use the database of this open connection."""
    if not _in_doubt or identity(connection.settings_dict) not in _in_doubt or is_migrating():
        return
    try:
        found = _read(connection)
    except OperationalError as error:
        message = f"Database {connection.alias!r} did not report its storage format: {error}"
        raise StoreUnavailable(message, store=connection.alias) from error
    if found != FORMAT:
        alias = connection.alias
        message = describe_mismatch(f"Database {alias!r}", found, database=alias)
        raise OtherFormat(message, store=alias, reason=REASON)


def is_migrating() -> bool:
    """Return whether the caller is `migrate`, a migration, or a system check that precedes them.

    Django has no signal for the start of the command, or for its failure.
    """
    frame: FrameType | None = sys._getframe()
    while frame is not None:
        if str(frame.f_globals.get("__name__")).startswith(_READS_ANY_FORMAT):
            return True
        frame = frame.f_back
    return False


def _read_once(*, connection: Any, **_: Any) -> None:
    if connection.alias == NO_DB_ALIAS or connection.vendor not in _LIST_TABLES:
        return
    key = identity(connection.settings_dict)
    if key in _accepted or key in _in_doubt:
        return
    try:
        _read(connection)
    finally:
        if key not in _accepted:
            patches.before_each_statement(_check_statement)
            _in_doubt.add(key)


def _check_statement(connection: Any, sql: object) -> None:
    if _in_doubt and "concord_" in str(sql):
        require(connection)


def _read(connection: Any) -> int:
    """Return the database's format, and remember if it is usable."""
    found = format_of(_list_tables(connection)) or FORMAT
    if found == FORMAT:
        key = identity(connection.settings_dict)
        _accepted.add(key)
        _in_doubt.discard(key)
    return found


def _list_tables(connection: Any) -> list[str]:
    # Not through Django's cursor, whose statements the site's wrappers and tests count.
    raw = patches.session_of(connection)
    sql = _LIST_TABLES[connection.vendor]
    with connection.wrap_database_errors:
        if connection.vendor == "postgresql":
            return [name for (name,) in run_without_begin(raw, sql)]
        with closing(raw.cursor()) as cursor:
            cursor.execute(sql)
            return [name for (name,) in cursor.fetchall()]
