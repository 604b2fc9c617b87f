"""Chooses which new events the observer can process now, and in which order. No I/O.

Each object's events must enter the feed (the numbered sequence of all events) in version order.
"""

from __future__ import annotations

from collections.abc import Iterable, Mapping, Sequence
from dataclasses import dataclass
from datetime import datetime, timedelta
from typing import Any

from coordination.kernel.events import StoreEvent

GAP_TIMEOUT = timedelta(seconds=60)
"""How long an event waits for its object's previous version before that version is skipped."""


@dataclass(frozen=True, slots=True, kw_only=True)
class PendingEvent:
    """An event to which the observer has not yet given a sequence number in the event feed.

    `id` was assigned before the event's transaction committed, so ids need not be in commit order.
    """

    id: int
    event: StoreEvent

    @property
    def key(self) -> tuple[str, str]:
        """The `(type, name)` of the object, such as a lock, that the event is about."""
        return self.event.object, self.event.name


@dataclass(frozen=True, slots=True, kw_only=True)
class EventSelection:
    """The result of `select_events`: which new events the observer can process now.

    `ready` events are processed now. `held` events wait for a missing earlier event of the same
    object. `late` lists the objects for which such a missing event arrived after the observer had
    stopped waiting for it.
    """

    ready: tuple[PendingEvent, ...]
    held: tuple[PendingEvent, ...]
    late: frozenset[tuple[str, str]]


def count_within_limit(datas: Iterable[Mapping[str, Any]], *, most: int) -> int:
    """Return how many events, given their data, fit into one batch.

    One event can cover many items, such as a thousand messages published in one call. So `most`
    limits the total length of the lists in the events' data, not the number of events. The first
    event always fits.
    """
    count = listed = 0
    for data in datas:
        listed += sum([len(each) for each in data.values() if type(each) is list])
        if listed > most and count:
            break
        count += 1
    return count


def select_events(
    pending: Iterable[PendingEvent], *, versions: Mapping[tuple[str, str], int], now: datetime
) -> EventSelection:
    """Choose which pending events can enter the feed now, and which must wait.

    Each object's events should enter in version order. If a version is missing, each later event
    of that object waits for it, until that event is older than `GAP_TIMEOUT`. If the missing event
    arrives after that, it still enters the feed, and the result lists its object in `late`.

    Args:
        pending: the events that have no sequence number in the feed yet, in any order.
        versions: the last applied version of each object. The default is 0.
        now: the database's current time.
    """
    last_versions = dict(versions)
    ready: list[PendingEvent] = []
    held: list[PendingEvent] = []
    late: set[tuple[str, str]] = set()
    for candidate in sorted(pending, key=lambda item: (item.event.version, item.id)):
        key, version = candidate.key, candidate.event.version
        last = last_versions.get(key, 0)
        if version <= last:
            late.add(key)
        elif version > last + 1 and now - candidate.event.at <= GAP_TIMEOUT:
            held.append(candidate)
            continue
        last_versions[key] = max(last, version)
        ready.append(candidate)
    return EventSelection(ready=_interleave(ready), held=tuple(held), late=frozenset(late))


def _interleave(ready: Sequence[PendingEvent]) -> tuple[PendingEvent, ...]:
    """Order events by id as far as possible, while keeping each object's events in version
    order.
    """
    slots: dict[tuple[str, str], list[int]] = {}
    for item in sorted(ready, key=lambda item: -item.id):
        slots.setdefault(item.key, []).append(item.id)
    return tuple(sorted(ready, key=lambda item: slots[item.key].pop()))
