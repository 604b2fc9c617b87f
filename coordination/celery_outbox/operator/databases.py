"""Reads the rows of every database, so that one which is down hides no other."""

from collections.abc import Callable, Iterable
from dataclasses import dataclass, field

from django.db import connections, router

from coordination import conf
from coordination.base import portable_sql
from coordination.base.portable_sql import PortableSql
from coordination.celery_outbox.row_sql import TABLE
from coordination.celery_outbox.tables import CeleryMessage
from coordination.connections.database_errors import DATABASE_ERRORS
from coordination.connections.django_db.deadlines import statement_deadline
from coordination.connections.django_db.introspection import has_table, writable_aliases
from coordination.connections.django_db.replicas import is_replica


@dataclass(frozen=True, slots=True)
class DatabaseResults[T]:
    """What each database has returned, and the error of each that has failed."""

    found: dict[str, T] = field(default_factory=dict)
    errors: dict[str, Exception] = field(default_factory=dict)


def in_each[T](
    call: Callable[[str], T], aliases: Iterable[str] | None = None
) -> DatabaseResults[T]:
    """Call a function with the alias of each database that has the table and is no replica."""
    results: DatabaseResults[T] = DatabaseResults()
    for using in writable_aliases() if aliases is None else aliases:
        try:
            if (
                portable_sql.is_supported(using)
                and has_table(using, TABLE)
                and not is_replica(using)
            ):
                with statement_deadline(using):
                    results.found[using] = call(using)
        except DATABASE_ERRORS as error:
            results.errors[using] = error
    return results


def needs_table(using: str) -> bool:
    """Return whether the settings would save tasks in this database. Does no I/O."""
    if not conf.current().celery_outbox or using not in writable_aliases():
        return False
    if using == conf.current().transactions.using:
        return True
    return portable_sql.is_supported(using) and router.allow_migrate_model(using, CeleryMessage)


def now_us(using: str) -> int:
    """Return the database's time."""
    with connections[using].cursor() as cursor:
        cursor.execute(*PortableSql(using).render("SELECT {now}", {}))
        return int(cursor.fetchone()[0])
