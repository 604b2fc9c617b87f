"""Maintains the running totals behind counter metrics. Each is a database row that only grows."""

from __future__ import annotations

import json
from collections import Counter
from collections.abc import Iterable, Mapping
from typing import Final

from coordination.connections.django_db.database import Statement
from coordination.kernel.events import StoreEvent

EVENTS_PREFIX: Final = "events:"
"""The prefix of the totals that count observed events. The event's kind follows it."""

# The parameter is a JSON object that maps each name to the amount to add.
INCREMENT: Final = """
INSERT INTO concord_total AS t (name, value)
SELECT key, value::bigint FROM jsonb_each_text(%s::jsonb) ORDER BY key
ON CONFLICT (name) DO UPDATE SET value = t.value + excluded.value
"""
READ: Final = "SELECT name, value FROM concord_total"


def increment(amounts: Mapping[str, int]) -> Statement:
    """Return SQL that adds each amount to the `Total` row of that name, creating missing rows."""
    return Statement(INCREMENT, (json.dumps(amounts),))


def count_by_kind(events: Iterable[StoreEvent]) -> dict[str, int]:
    """Count the events by kind. Each key is the name of the `Total` row for that kind's metric."""
    counts = Counter([event.kind for event in events])
    return {EVENTS_PREFIX + kind: count for kind, count in counts.items()}
