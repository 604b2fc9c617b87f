"""Checks the whole retained history of all counters again, without saving anything."""

from __future__ import annotations

from dataclasses import asdict
from itertools import groupby

from coordination.counters.observe.checker import CounterAuditCounts, CounterAuditState, check_event
from coordination.counters.observe.projection import OBJECT
from coordination.kernel.events import StoreEvent
from coordination.kernel.violations import Finding
from coordination.observing.audit.replay import ReplayResult, replay_result, retained_events


def replay(using: str) -> ReplayResult:
    """Check the retained events of all counters again, and return the result without saving it.

    Events that the observer process has not yet numbered for the dashboard's feed are skipped.
    """
    counts, findings = CounterAuditCounts(), list[Finding]()
    for key, events in groupby(retained_events(using, OBJECT), key=lambda event: event.name):
        state = CounterAuditState(key)
        for _, generation in groupby(events, key=lambda event: event.era):
            first_versions: dict[str, int] = {}
            for event in generation:
                duplicate = _duplicate(event, first_versions)
                findings += check_event(state, event, counts, duplicate=duplicate)
    return replay_result(asdict(counts), findings, last="last_change_us")


def _duplicate(event: StoreEvent, first_versions: dict[str, int]) -> str:
    """Return a text that names the earlier event with the same op id, or "" if there is none."""
    op_id = event.data.get("id")
    if not isinstance(op_id, str):
        return ""
    first = first_versions.setdefault(op_id, event.version)
    return "" if first == event.version else f"recorded as event {first} before"
