"""Searches the stores of former layouts for data that the current layout does not reach."""

import logging
from collections import defaultdict
from collections.abc import Sequence
from dataclasses import dataclass, field, replace
from functools import partial
from typing import Final

from coordination import registry
from coordination.exceptions import CoordinationError
from coordination.health.abandoned import location_marks, locations
from coordination.health.abandoned.contents import (
    COUNT_MAX,
    Counts,
    DatabaseContents,
    ObservedContents,
    ServerContents,
    StoreContents,
)
from coordination.health.abandoned.history import (
    MOVE_ID_PREFIX,
    AbandonedData,
    FormerLayout,
    LayoutHistory,
)
from coordination.health.abandoned.layouts import (
    LOCK_KINDS,
    StoreChange,
    StoreLayout,
    StoreLocation,
)
from coordination.queues.declared_consumers import declared_consumers
from coordination.runtime import clock, deadlines

logger = logging.getLogger(__name__)

STORE_S: Final = 6.0
"""The time limit for reading one store."""
PAUSE_FACTOR: Final = 50
"""The pause after a search is this many times as long as the search."""
PAUSE_MS_MIN: Final = 10_000
NAMES_MAX: Final = 3
"""The number of examples for each type of object."""


@dataclass(slots=True)
class _ContentsTally:
    by_type: dict[str, dict[str, int]] = field(default_factory=dict)
    is_partial: bool = False
    has_failed: bool = False

    def add(self, what: str, counts: Counts) -> None:
        total = 0
        for name, count in counts:
            if count and name not in self.by_type.setdefault(what, {}):
                self.by_type[what][name] = count
                total += count
            if total >= COUNT_MAX:
                self.is_partial = True
                return


def search(history: LayoutHistory) -> LayoutHistory:
    """Return the history with new findings, and without the layouts that left nothing behind."""
    started_ms = clock.time_ms()
    by_store: dict[tuple[str, StoreLocation], list[FormerLayout]] = defaultdict(list)
    for entry in history.former:
        for alias, location in entry.layout.stores.items():
            if alias not in entry.acknowledged:
                by_store[alias, location].append(entry)
    findings = []
    unsettled = []
    for (alias, location), entries in by_store.items():
        if finding := _search_store(alias, location, entries, history.current):
            findings.append(finding)
            unsettled += entries
    now_ms = clock.time_ms()
    pause_ms = max(PAUSE_MS_MIN, PAUSE_FACTOR * (now_ms - started_ms))
    history = history.without_settled(unsettled, started_ms)
    return replace(history, findings=findings, search_due_ms=now_ms + pause_ms)


def _search_store(
    alias: str, location: StoreLocation, entries: Sequence[FormerLayout], current: StoreLayout
) -> AbandonedData | None:
    successors = _successors(location, current)
    consumers = declared_consumers(strict=False)
    compare = partial(StoreChange, current=current, successors=successors, consumers=consumers)
    changes = [compare(alias, former=entry.layout) for entry in entries]
    contents = _contents(location, successors, changes)
    is_out_of_reach = contents is None
    # The records of a reused alias describe its new store too.
    if is_out_of_reach and alias not in current.stores:
        contents = ObservedContents(alias)
    tally = _ContentsTally()
    if contents is not None:
        deadlines.run(partial(_count, contents, changes, tally), until=clock.monotonic() + STORE_S)
    is_unchecked = is_out_of_reach or tally.has_failed
    may_have_data = any(
        change.is_silent and not entry.was_reverted
        for change, entry in zip(changes, entries, strict=True)
    )
    if not (tally.by_type or tally.has_failed or (is_out_of_reach and may_have_data)):
        return None
    return AbandonedData(
        id=MOVE_ID_PREFIX + locations.digest(alias, location, current),
        store=alias,
        address=location.label,
        is_listed=any(current.stores[each].lock_file == location.lock_file for each in successors),
        counts={what: sum(found.values()) for what, found in tally.by_type.items()},
        names=[name for found in tally.by_type.values() for name in sorted(found)[:NAMES_MAX]],
        is_partial=tally.is_partial,
        is_unchecked=is_unchecked,
    )


def _successors(location: StoreLocation, current: StoreLayout) -> list[str]:
    """Return the current aliases that have the data of `location`."""
    same = [alias for alias, other in current.stores.items() if other.id == location.id]
    if same or location.id == locations.COORDINATOR:
        return same
    return [alias for alias in current.stores if location_marks.has_mark(alias, location)]


def _contents(
    location: StoreLocation, successors: Sequence[str], changes: Sequence[StoreChange]
) -> StoreContents | None:
    """Return a reader of the store, or None if the settings have no connection to it."""
    prefixes = {prefix for change in changes for prefix in change.counter_prefixes()}
    if not successors:
        using = locations.database_at(location)
        return None if using is None else DatabaseContents(using, location.lock_file, prefixes)
    store = registry.settings_of(successors[0])
    if store.using:
        return DatabaseContents(store.using, location.lock_file, prefixes)
    return ServerContents(store.alias)


def _count(contents: StoreContents, changes: Sequence[StoreChange], tally: _ContentsTally) -> None:
    def is_abandoned(primitive: str, name: str) -> bool:
        return any(change.abandons(primitive, name) for change in changes)

    # Counters come last, because there may be too many for the time limit.
    readers = (
        ("messages", ("queue",), contents.messages),
        ("locks", LOCK_KINDS, contents.locks),
        ("counters", ("counter",), contents.counters),
    )
    for what, primitives, read in readers:
        if any(change.may_abandon(primitive) for change in changes for primitive in primitives):
            try:
                tally.add(what, read(is_abandoned))
            except CoordinationError as error:
                logger.debug("Cannot list the %s of %s: %s", what, contents, error)
                tally.has_failed = True
