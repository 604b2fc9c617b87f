"""The read model of operators' manual actions, such as the forced release of a lock.

Each action emits an event, from which `concord observe` writes one row. The rows can be rebuilt and
edited; the tamper-evident record is `coordination.audit`.
"""

from __future__ import annotations

import json
from collections.abc import Mapping, Sequence
from typing import Any, Final

from coordination.connections.django_db.database import Statement
from coordination.kernel.events import StoreEvent

_SAVE: Final = """
INSERT INTO concord_intervention (event_id, at, actor, action, object, name, reason)
SELECT event_id, at, actor, action, object, name, reason
FROM jsonb_to_recordset(%s::jsonb) AS x(
    event_id bigint, at timestamptz, actor text, action text, object text, name text, reason text)
ON CONFLICT (event_id) DO NOTHING
"""
# Keeps the rows whose events were pruned, because a rebuild could not recreate them.
_CLEAR: Final = """
DELETE FROM concord_intervention i USING concord_event_row e
WHERE i.object = %s AND e.id = i.event_id
"""


def intervention(
    event: StoreEvent, *, actor: str, action: str, name: str, reason: str
) -> dict[str, Any]:
    """Return the `Intervention` row that records an operator's action, as JSON values."""
    return {
        "event_id": event.id,
        "at": event.at.isoformat(),
        "actor": actor,
        "action": action,
        "object": event.object,
        "name": name,
        "reason": reason,
    }


def save(rows: Sequence[Mapping[str, Any]]) -> list[Statement]:
    """Return a list with the SQL that inserts these `Intervention` rows, or [] without rows.

    Rows that already exist are left unchanged.
    """
    return [Statement(_SAVE, (json.dumps(rows),))] if rows else []


def clear(object_type: str) -> Statement:
    """Return SQL that deletes one object type's `Intervention` rows before they are rebuilt.

    Only the rows that the rebuild recreates from events are deleted.
    """
    return Statement(_CLEAR, (object_type,))
