"""Completes `delete_on_commit` calls whose process died after the commit or could not reach
Redis.
"""

from __future__ import annotations

import logging
from datetime import timedelta
from typing import TYPE_CHECKING

import django.db
from django.db import connections
from django.db.models import QuerySet
from django.db.models.functions import Now

from coordination.base.observer.database_jobs import DatabaseJob
from coordination.base.observer.polling_loop import DueWork
from coordination.caches.stores.tables import CacheRemoval
from coordination.connections.django_db.deadlines import statement_deadline
from coordination.connections.django_db.introspection import has_table
from coordination.connections.django_db.orm_isolation import read_committed
from coordination.connections.django_db.replicas import is_replica
from coordination.exceptions import CoordinationError
from coordination.runtime import clock

if TYPE_CHECKING:
    from coordination.caches.client.tiers import Tiers

logger = logging.getLogger(__name__)

BATCH = 100
BATCH_S = 5.0
"""How long a batch may go on. A session that holds rows and stays silent is taken for lost."""
IDLE_S = 1.0
NEXT_DUE = """
SELECT created_at + interval '{grace_s} s' FROM concord_cache_removal ORDER BY id LIMIT 1"""
GRACE = timedelta(seconds=2)
"""How old a `CacheRemoval` row must be before the sweeper processes it.

This gives the process that called `delete_on_commit` time to delete the cache keys itself.
"""


def sweep_database(using: str) -> int:
    """Delete the cache keys that unfinished `delete_on_commit` calls recorded in this database.

    Each call left a `CacheRemoval` row. Rows older than `GRACE` are processed, at most `BATCH` for
    each cache. Return the number of rows that were completed.
    """
    due = CacheRemoval.objects.using(using).filter(created_at__lte=Now() - GRACE)
    # Process each cache separately, so that an unreachable one does not block the others.
    aliases = list(due.order_by().values_list("cache", flat=True).distinct())
    if not aliases:
        return 0
    # The sweeper of a project without these caches never loads them.
    from coordination.caches.client.aliases import tiers_by_alias

    tiers = tiers_by_alias()
    return sum(_sweep_cache(due.filter(cache=alias), tiers.get(alias)) for alias in aliases)


def _sweep_cache(due: QuerySet[CacheRemoval], tiers: Tiers | None) -> int:
    """Delete the cache keys listed in one cache's oldest `CacheRemoval` rows, then delete those
    rows.

    Stop early if the cache fails. Return the number of rows that were completed.
    """
    done = []
    until = clock.monotonic() + BATCH_S
    with read_committed(due.db):
        rows = due
        if connections[due.db].features.has_select_for_update_skip_locked:
            rows = due.select_for_update(skip_locked=True)
        for row in rows.order_by("id")[:BATCH]:
            try:
                # If the alias is no longer in CACHES, there is nothing to delete.
                if tiers is not None:
                    tiers.delete_many([name.encode() for name in row.names], token=row.token)
            except CoordinationError as error:
                logger.warning(
                    "Could not delete keys from cache %s; will retry: %s", row.cache, error
                )
                break
            done.append(row.id)
            if clock.monotonic() >= until:
                break
        due.filter(id__in=done).delete()
    return len(done)


def sweep_all() -> int:
    """Complete the unfinished `delete_on_commit` calls of every database, and return their number.

    Replicas and databases without the `CacheRemoval` table are skipped. Database errors are logged,
    not raised.
    """
    return sum(map(_try_sweep, connections.settings))


def _try_sweep(using: str) -> int:
    try:
        if not is_replica(using) and has_table(using, CacheRemoval._meta.db_table):
            with statement_deadline(using):
                return sweep_database(using)
    except django.db.Error as error:
        logger.warning(
            "Could not process pending cache deletions in database %s: %s",
            using,
            str(error).strip(),
        )
    return 0


def job() -> DatabaseJob:
    """Return the job that completes a database's unfinished `delete_on_commit` calls."""
    sql = NEXT_DUE.format(grace_s=GRACE.total_seconds())
    work = DueWork(sql=sql, poll_s=IDLE_S, batch=BATCH, table=CacheRemoval._meta.db_table)
    return DatabaseJob(name="Deleting the cache keys of", step=_try_sweep, work=work)
