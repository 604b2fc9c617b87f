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
    """Return the query for the number of events of one type that were ever dropped."""
    return Statement(_COUNT, (object_type,))


def recently_dropped(using: str) -> list[str]:
    """Return the object types whose retained history lacks events that PostgreSQL dropped.

    Transactions are left out, because they are checked against their own rows.
    """
    (result,) = database.run(using, Statement(_RECENT, (conf.current().history_days,)))
    return [object_type for (object_type,) in result.rows]


def era_after(dropped: int) -> int:
    """Return the stream generation (`era`) of a PostgreSQL store that dropped so many events."""
    return dropped % _ERA_LIMIT
