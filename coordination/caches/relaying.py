"""Removals whose process died behind its commit, or met a cache that did not answer."""

import logging
import threading
from datetime import timedelta

from django.db import DatabaseError, InterfaceError, connections
from django.db.models import QuerySet
from django.db.models.functions import Now

from coordination.caches.aliases import tiers_by_alias
from coordination.caches.tables import CacheRemoval
from coordination.caches.tiers import Tiers
from coordination.connections.catalogue import has_table
from coordination.connections.deadlines import bounded
from coordination.connections.orm_isolation import read_committed
from coordination.connections.renewing import close_old_connections
from coordination.connections.replicas import is_replica
from coordination.exceptions import CoordinationError

logger = logging.getLogger(__name__)

BATCH = 100
IDLE_S = 1.0
GRACE = timedelta(seconds=2)
"""Whoever committed removes them himself, if he lives."""


def relay(using: str) -> int:
    """Carry out what is due in one database; returns how many rows were."""
    tiers = tiers_by_alias()
    due = CacheRemoval.objects.using(using).filter(created_at__lte=Now() - GRACE)
    # Each cache by itself: one that does not answer holds up no other.
    aliases = list(due.order_by().values_list("cache", flat=True).distinct())
    return sum(_relay(due.filter(cache=alias), tiers.get(alias)) for alias in aliases)


def _relay(due: QuerySet[CacheRemoval], tiers: Tiers | None) -> int:
    """Carry out the first removals of one cache."""
    done = []
    with read_committed(due.db):
        rows = due
        if connections[due.db].features.has_select_for_update_skip_locked:
            rows = due.select_for_update(skip_locked=True)
        for row in rows.order_by("id")[:BATCH]:
            try:
                # Of a cache that is no more, nothing is left to remove.
                if tiers is not None:
                    tiers.delete_many([name.encode() for name in row.names], token=row.token)
            except CoordinationError as error:
                logger.warning("removals from cache %s stay: %s", row.cache, error)
                break
            done.append(row.id)
        due.filter(id__in=done).delete()
    return len(done)


def relay_all() -> int:
    """Carry out what is due in every database that has removals; what fails is logged."""
    relayed = 0
    for using in connections.settings:
        try:
            if not is_replica(using) and has_table(using, CacheRemoval._meta.db_table):
                with bounded(using):
                    relayed += relay(using)
        except (DatabaseError, InterfaceError) as error:
            logger.warning("removals from caches in %s: %s", using, str(error).strip())
    return relayed


def run(stop: threading.Event) -> None:
    """Relay until `stop` is set; outages are waited out."""
    while not stop.is_set():
        relayed = relay_all()
        close_old_connections()
        if relayed < BATCH:
            stop.wait(IDLE_S)
