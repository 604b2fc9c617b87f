"""Check whether a PostgreSQL server can lose commits, and whether Concord would notice."""

from collections.abc import Iterator

from django.core.checks import CheckMessage, Warning  # noqa: A004
from django.db import DatabaseError, connections

from coordination import conf
from coordination.connections.django_db.own_atomic import OwnAtomic


def check_durability(alias: str, *, fsync: str, synchronous_commit: str) -> Iterator[CheckMessage]:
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


def restore_detection_note(alias: str) -> str:
    """Return a clause for the description of a primary that withholds the WAL functions, or "".

    Such a server manages its storage in its own way, so a restore may keep the timeline.
    """
    try:
        with OwnAtomic(alias), connections[alias].cursor() as cursor:
            cursor.execute("SELECT pg_walfile_name(pg_current_wal_insert_lsn())")
    except DatabaseError:
        return ", no WAL functions (a snapshot restored while no observer runs may go unnoticed)"
    return ""
