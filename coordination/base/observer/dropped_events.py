"""Reads how many events PostgreSQL has deleted before any observer had seen them.

A database caps the rows that wait for an observer, and counts those that it drops. The count only
rises, so a change means that events were lost.
"""

from __future__ import annotations

from typing import Final

from coordination import conf
from coordination.connections.django_db import database
from coordination.connections.django_db.database import Statement

_COUNT: Final = "SELECT coalesce(sum(events), 0)::bigint FROM concord_event_gap WHERE object = %s"
_RECENT: Final = """
SELECT DISTINCT object FROM concord_event_gap
WHERE object <> 'transaction' AND dropped_at > now() - %s * interval '1 day' ORDER BY object
"""
_ERA_LIMIT: Final = 2**31
"""The records store an era in an integer column."""


def count_dropped(object_type: str) -> Statement:
    """Return a query for how many events of one type were deleted before an observer read them."""
    return Statement(_COUNT, (object_type,))


def recently_dropped(using: str) -> list[str]:
    """Return the object types, such as "lock", that lost events within the HISTORY period.

    PostgreSQL drops events when too many are waiting for an observer. "transaction" is left out,
    because transactions are checked against their own rows instead of their events.
    """
    rows = database.rows(using, _RECENT, (conf.current().history_days,))
    return [object_type for (object_type,) in rows]


def era_after(dropped: int) -> int:
    """Return the `era` of a PostgreSQL store, given how many events it has dropped in total.

    The era is a number that changes whenever events are lost.
    """
    return dropped % _ERA_LIMIT
