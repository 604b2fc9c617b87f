"""Merges consecutive changes of a counter into one event. Does no I/O.

This keeps a busy counter from flooding the dashboard's event feed. A change is merged only if it
starts from the previous change's value, has the next version, and has a new op id (idempotency
key). Any other change stays a separate event, so that the auditor can check it. Operators' manual
changes and a counter's last few changes in each imported batch also stay separate.
"""

from __future__ import annotations

from collections.abc import Iterable, Mapping, Sequence
from dataclasses import dataclass

from coordination.counters.core.events import checked_bounds, is_deletion
from coordination.counters.stores.event_source import CounterChangeEvent, ImportedCounterEvent

UNCOMPACTED_TAIL = 10
"""How many of a counter's latest changes in each imported batch stay separate events.

Earlier changes may be merged into one event. These are not, so that the dashboard can list them.
"""
RUN_LENGTH_MIN = 3


@dataclass(slots=True)
class ChangeRun:
    """One or more consecutive changes of a counter, which are imported as a single event.

    `last` is the latest of these changes.
    """

    position: int
    generation: int
    last: CounterChangeEvent
    before: int
    first: int
    """The counter's version number after the first of the merged changes."""
    duplicate: bool = False
    """Whether the change repeats the op id (idempotency key) of an earlier change."""

    @property
    def count(self) -> int:
        """The number of counter changes that are merged into this one event."""
        return self.last.version - self.first + 1


def compact(
    imported: Sequence[ImportedCounterEvent], *, known: Mapping[tuple[str, str], int]
) -> list[ChangeRun]:
    """Merge each counter's consecutive changes into `ChangeRun`s, ordered by stream position.

    Args:
        known: the op ids of earlier batches, to detect duplicates. Maps (counter name, op id) to
            the time when the store forgets the op id, in microseconds by the store's clock.
    """
    names: dict[str, list[ImportedCounterEvent]] = {}
    for each in imported:
        names.setdefault(each.event.name, []).append(each)
    compacted = [run for each in names.values() for run in _compact_counter(each, known)]
    return sorted(compacted, key=lambda run: run.position)


def _compact_counter(
    imported: Sequence[ImportedCounterEvent], known: Mapping[tuple[str, str], int]
) -> Iterable[ChangeRun]:
    seen: set[str] = set()
    singles: list[ChangeRun] = []
    for each in imported:
        event = each.event
        duplicate = event.id in seen or event.at_us < known.get((event.name, event.id), 0)
        seen.add(event.id)
        singles.append(
            ChangeRun(each.position, each.generation, event, event.before, event.version, duplicate)
        )
    cut = max(0, len(singles) - UNCOMPACTED_TAIL)
    group: list[ChangeRun] = []
    for run in singles[:cut]:
        if group and not _continues(group[-1], run):
            yield from _merged(group)
            group = []
        group.append(run)
    yield from _merged(group)
    yield from singles[cut:]


def _continues(one: ChangeRun, other: ChangeRun) -> bool:
    return (
        not (one.duplicate or other.duplicate or one.last.note.get("actor"))
        and not other.last.note.get("actor")
        and not (is_deletion(one.last.note) or is_deletion(other.last.note))
        and one.generation == other.generation
        and one.last.kind == other.last.kind
        and one.last.version + 1 == other.first
        and one.last.after == other.before
        and _starts_within_bounds(other)
    )


def _starts_within_bounds(run: ChangeRun) -> bool:
    """Merged with the change that left the bounds, a step back would look like their crossing."""
    bounds = checked_bounds(run.last.note)
    is_readable = all(isinstance(bound, int | None) for bound in bounds)
    return is_readable and bounds.lowest <= run.before <= bounds.highest


def _merged(group: Sequence[ChangeRun]) -> Iterable[ChangeRun]:
    if len(group) < RUN_LENGTH_MIN:
        return group
    begin, end = group[0], group[-1]
    return [
        ChangeRun(
            position=end.position,
            generation=end.generation,
            last=end.last,
            before=begin.before,
            first=begin.first,
        )
    ]
