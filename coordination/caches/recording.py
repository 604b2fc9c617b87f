"""What people did to caches by hand: recorded as events of this project's database, then folded.

A cache keeps no events of its own: there would be one for every write.
"""

from __future__ import annotations

import json
from collections.abc import Mapping, Sequence
from typing import Any, Final

from coordination import conf
from coordination.connections import database
from coordination.connections.database import Statement, StatementRefused
from coordination.kernel.events import Event
from coordination.kernel.texts import note_text, storable
from coordination.observing import interventions
from coordination.observing.interventions import intervention
from coordination.observing.projections import Step

OBJECT: Final = "cache"
_TRIES: Final = 5
_NOT_UNIQUE: Final = "23505"
_APPEND: Final = """
INSERT INTO concord_event (kind, object, name, version, at, node, actor, data)
SELECT %s, 'cache', %s, coalesce(max(version), 0) + 1, clock_timestamp(), %s, %s, %s::jsonb
FROM concord_event WHERE object = 'cache' AND name = %s
"""
_VERSIONS: Final = """
SELECT name, max(version) FROM concord_event
WHERE object = 'cache' AND name = ANY(%s::text[]) AND seq IS NOT NULL GROUP BY name
"""
_CLEAR: Final = "DELETE FROM concord_intervention WHERE object = 'cache'"


def append(kind: str, alias: str, *, actor: str, data: Mapping[str, Any]) -> None:
    """Record what somebody does to the cache with this alias. Raises what `database.run` does."""
    settings = conf.current()
    data = {key: storable(each) if isinstance(each, str) else each for key, each in data.items()}
    values = (kind, alias, settings.node, note_text(actor, what="actor"), json.dumps(data), alias)
    for left in reversed(range(_TRIES)):
        try:
            database.run(settings.transactions.using, Statement(_APPEND, values))
        except StatementRefused as refusal:
            # Somebody else took this version a moment ago.
            if refusal.sqlstate != _NOT_UNIQUE or not left:
                raise
        else:
            return


class CacheProjection:
    """Interventions in caches, for the observer. Their records are the auditor's."""

    object = OBJECT
    pruned = False

    def load(self, using: str, names: Sequence[str]) -> Mapping[str, int]:
        """The version of the last event of each that has its place in the feed."""
        return dict(database.run(using, Statement(_VERSIONS, (list(names),)))[0].rows)

    def version(self, record: int) -> int:
        """The record itself: there is nothing else to it."""
        return record

    def apply(self, _record: int | None, event: Event, _seq: int) -> int:
        """The version of the event."""
        return event.version

    def row(self, record: int) -> dict[str, Any]:
        """What the feed carries of it."""
        return {"version": record}

    def save(self, steps: Sequence[Step]) -> list[Statement]:
        """What was done by hand."""
        rows = [
            intervention(
                step,
                actor=step.event.actor,
                action=step.event.kind.partition(".")[2],
                name=step.event.name,
                reason=str(step.event.data.get("reason", "")),
            )
            for step in steps
        ]
        return interventions.save(rows)

    def clear(self) -> list[Statement]:
        """Drop the interventions."""
        return [Statement(_CLEAR)]

    def prune(self) -> list[Statement]:
        """Nothing: there are few."""
        return []
