"""Finds the saved and the sent rows, at a cost that an old snapshot seldom raises.

While a backup holds a snapshot, each task that has ended leaves an index entry in both states. As
in the sweeper's `DueSearch`, a read then skips the range that the last one has found empty.
"""

import math
from typing import Final, NamedTuple

from django.db import connections
from django.db.models import QuerySet

from coordination.celery_outbox.core.states import CeleryState
from coordination.celery_outbox.operator.samples import by_due
from coordination.celery_outbox.sweeper.due_times import HAS_OLD_SNAPSHOT, OVERLAP_US
from coordination.celery_outbox.tables import CeleryMessage
from coordination.runtime import clock

FULL_EVERY_S: Final = 300.0
"""How often a read includes the skipped range, where a long transaction may have added a row."""


class _Floor(NamedTuple):
    due_us: int = 0
    """No row was due before this."""
    full_at: float = -math.inf
    """When the search last began at the start of the index."""


_floors: Final[dict[tuple[str, CeleryState], _Floor]] = {}


def unstarted(using: str, *states: CeleryState, now_us: int) -> list[QuerySet[CeleryMessage]]:
    """Return the rows of each state in the order of `due_us`. Raises `DATABASE_ERRORS`."""
    if _has_old_snapshot(using):
        return [_from_floor(using, state, now_us) for state in states]
    return [by_due(using, state) for state in states]


def _has_old_snapshot(using: str) -> bool:
    if connections[using].vendor != "postgresql":
        return False
    with connections[using].cursor() as cursor:
        cursor.execute(f"SELECT {HAS_OLD_SNAPSHOT}")
        return bool(cursor.fetchone()[0])


def _from_floor(using: str, state: CeleryState, now_us: int) -> QuerySet[CeleryMessage]:
    rows, floor = by_due(using, state), _floors.get((using, state), _Floor())
    if (now := clock.monotonic()) >= floor.full_at + FULL_EVERY_S:
        floor = _Floor(full_at=now)
    settled_us = now_us - OVERLAP_US
    overdue = rows.filter(due_us__range=(floor.due_us, settled_us))
    first_us = overdue.values_list("due_us", flat=True).first()
    floor = floor._replace(due_us=settled_us if first_us is None else first_us)
    _floors[using, state] = floor
    return rows.filter(due_us__gte=floor.due_us)
