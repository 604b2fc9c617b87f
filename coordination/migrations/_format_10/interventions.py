"""Adds the operators' actions of 0.1.0 that no observer has projected to `concord_intervention`.

They are events in the database, or still in the stream of their store. `audit_entries` then copies
the table into the audit log.
"""

import json
from collections.abc import Iterable, Iterator, Mapping
from datetime import UTC, datetime, timedelta
from typing import Any, Final, NamedTuple

from django.db import connections, transaction

from coordination import registry
from coordination.counters.core.events import change_kind, counter_key, parse_counter_key
from coordination.counters.core.types import DELETED
from coordination.counters.stores import backends as counter_backends
from coordination.kernel.text_sanitizer import storable
from coordination.kernel.timestamps import from_us
from coordination.locks.observe.projection import key_of
from coordination.locks.stores import backends as lock_backends
from coordination.queues.core.events import queue_key, queue_key_of_event
from coordination.queues.stores import backends as queue_backends

PAGE_EVENTS: Final = 1_000
SAME_ACTION: Final = timedelta(milliseconds=100)
"""An action on a lock causes an event for each holder, within this time of the previous one."""

_ACTIONS: Final = {
    "lock.forced": "force_release",
    "lock.revoke_asked": "request_revoke",
    "counter.reset": "reset",
    DELETED: "deleted",
    "queue.paused": "pause",
    "message.purged": "purge",
    "message.moved": "move",
    "message.redriven": "redrive",
}
_AUDIT_LOG_SINCE: Final = """
SELECT min(applied) FROM django_migrations WHERE app = 'coordination' AND name = '0032_audit_log'"""
_UNPROJECTED: Final = """
SELECT object, kind, name, at, actor, data::text FROM concord_event
WHERE seq IS NULL AND at < %s AND (actor <> '' OR data ?| ARRAY['actor', 'said'])"""
_IS_KNOWN: Final = """
SELECT FROM concord_intervention
WHERE (object, name, action, actor) = (%s, %s, %s, %s) AND at = ANY(%s)"""
# The events of a stream have no id yet, so all of these rows get negative ones.
_INSERT: Final = """
INSERT INTO concord_intervention (event_id, object, name, action, actor, at, reason)
SELECT least(min(event_id), 0) - 1, %s, %s, %s, %s, %s, %s FROM concord_intervention"""


class OperatorEvent(NamedTuple):
    """The parts of an event that show an operator's action."""

    object: str
    kind: str
    name: str
    at: datetime
    actor: str
    data: Mapping[str, Any]


class Intervention(NamedTuple):
    """An operator's action, which may have caused several events."""

    object: str
    name: str
    action: str
    actor: str
    reason: str
    call: str
    """What the events of one action share. Those of a lock share nothing but their time."""


def collect_unprojected(using: str) -> None:
    """Insert the missing rows into the coordinator's database. Raises the errors of the stores."""
    connection = connections[using]
    if connection.vendor != "postgresql":
        return
    if "concord_intervention" not in connection.introspection.table_names():
        return
    with transaction.atomic(using=using), connection.cursor() as cursor:
        cursor.execute(_AUDIT_LOG_SINCE)
        before = (cursor.fetchone()[0] or datetime.max.replace(tzinfo=UTC)).astimezone(UTC)
        cursor.execute(_UNPROJECTED, [before])
        events = [_from_row(*row) for row in cursor.fetchall()]
        for found, at in group_events([*events, *_in_streams(before)]):
            key = [storable(text) for text in (found.object, found.name, found.action, found.actor)]
            cursor.execute(_IS_KNOWN, [*key, at])
            if not cursor.rowcount:
                cursor.execute(_INSERT, [*key, min(at), storable(found.reason)])


def group_events(events: Iterable[OperatorEvent]) -> list[tuple[Intervention, list[datetime]]]:
    """Return each action with the times of its events."""
    groups = []
    latest: dict[Intervention, list[datetime]] = {}
    for event in sorted(events, key=lambda event: event.at):
        if (found := _intervention_of(event)) is None:
            continue
        times = latest.get(found)
        if not times or (not found.call and event.at - times[-1] > SAME_ACTION):
            times = latest[found] = []
            groups.append((found, times))
        times.append(event.at)
    return groups


def _intervention_of(event: OperatorEvent) -> Intervention | None:
    """Return the action that has caused an event, if an operator has."""
    data = event.data
    details = said if isinstance(said := data.get("said"), Mapping) else data
    actor = str(details.get("actor") or event.actor)
    action = _ACTIONS.get(event.kind, "")
    call = "" if event.object == "lock" else event.at.isoformat()
    match event.object:
        case "cache":
            action = event.kind.partition(".")[2]
        case "transaction" if event.kind == "transaction.resolved":
            action = str(data.get("action") or "")
        case "counter":
            action = _ACTIONS.get(change_kind(event.kind, data), "adjusted")
            call = str(data.get("id", call))
        case "queue":
            if action == "pause" and not (int(data["publishing"]) or int(data["consuming"])):
                action = "resume"
            call = str(data.get("op", "")).partition("-")[0] or call
    if not actor or not action:
        return None
    reason = str(details.get("reason") or "")
    return Intervention(event.object, event.name, action, actor, reason, call)


def _from_row(
    object_type: str, kind: str, name: str, at: datetime, actor: str, data: str
) -> OperatorEvent:
    if object_type == "queue":
        name = queue_key_of_event(name)
    elif object_type == "counter":
        name = counter_key(*parse_counter_key(name)[:2])
    return OperatorEvent(object_type, kind, name, at.astimezone(UTC), actor, json.loads(data))


def _in_streams(before: datetime) -> Iterator[OperatorEvent]:
    for alias, at, lock in _read(lock_backends.event_sources(), before):
        name = key_of(alias, lock.resource.kind, lock.resource.name)
        yield OperatorEvent("lock", lock.what, name, at, "", lock.data)
    for alias, at, change in _read(counter_backends.event_sources(), before):
        data = {**change.note, "id": change.id}
        yield OperatorEvent("counter", change.kind, counter_key(alias, change.name), at, "", data)
    for alias, at, change in _read(queue_backends.event_sources(), before):
        data = {**change.data, "op": change.op}
        yield OperatorEvent("queue", change.kind, queue_key(alias, change.queue), at, "", data)


def _has_tables(source: Any) -> bool:
    """Return False for a SQLite store that is new in this deploy, and so has no events."""
    store = registry.settings_of(source.alias)
    if registry.technology_of(store) != "sqlite":
        return True
    return "concord_counter_event" in connections[store.using].introspection.table_names()


def _read(sources: list[Any], before: datetime) -> Iterator[tuple[str, datetime, Any]]:
    """Yield each store's alias with its events, from the oldest up to a time."""
    for source in filter(_has_tables, sources):
        after = dict.fromkeys(range(source.shards), 0)
        while after:
            for shard, page in source.read(after, limit=PAGE_EVENTS).items():
                start = after.pop(shard)
                new = [it.event for it in page.entries if it.position > start and it.event]
                early = [event for event in new if from_us(event.at_us) < before]
                yield from ((source.alias, from_us(event.at_us), event) for event in early)
                if page.has_more and len(early) == len(new):
                    after[shard] = page.entries[-1].position
