"""Summarize the trace of a simulated run: the events worth displaying, and the result."""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass, replace
from typing import Final

from coordination.transactions.simulator.events import EventKind, TraceEvent
from coordination.transactions.simulator.faults import BY_MESSAGE, BY_STEP, Fault, FaultKind
from coordination.transactions.simulator.run import SimulationRun

from .lanes import CLASSIC_COORDINATOR, LOG, participant_number

EVENTS_MAX: Final = 300
"""The maximum number of events that are displayed for one run."""
IN_DOUBT_STATES: Final = frozenset({"prepared", "ready", "pre-committed"})
"""States in which a participant holds its locks and may not decide on its own."""
POLL_STEP_PREFIXES: Final = ("sweep.", "orphan.")
"""The name prefixes of the simulation steps in which a sweeper polls for work."""
NO_CONNECTION: Final = "no connection"
RESTARTED: Final = "up again"
BLOCKED_FACTOR: Final = 2
"""A participant counts as blocked if its time in doubt exceeds this multiple of the usual time.

The usual time is the longest time in doubt in the same run without faults.
"""


@dataclass(frozen=True, slots=True, kw_only=True)
class DisplayedEvent:
    """An event, and the number of times that its process repeated it in a row."""

    event: TraceEvent
    times: int = 1


@dataclass(frozen=True, slots=True, kw_only=True)
class DoubtPeriod:
    """A time in which a participant had voted yes and did not know the outcome."""

    who: str
    start_us: int
    end_us: int

    @property
    def span_us(self) -> int:
        """The length of the time span, in microseconds."""
        return self.end_us - self.start_us


@dataclass(frozen=True, slots=True, kw_only=True)
class RunSummary:
    """The result and the costs of one simulated run."""

    broken: str | None
    by_hand: bool
    """Whether an operator committed or rolled back a branch manually. No commit protocol can guard
    against that.
    """
    outcome: str
    """The outcome that the coordinator reached, or empty if it reached none."""
    uncertain_us: int
    """The longest time that a participant held its locks without knowing the outcome."""
    blocked: tuple[DoubtPeriod, ...]
    """The periods in which a fault kept a participant in doubt much longer than usual."""
    ended_us: int
    messages: int
    statements: int


def fault_occurred(fault: Fault, trace: Sequence[TraceEvent]) -> bool:
    """Return whether the injected fault occurred in the simulation's trace.

    A fault that is triggered by a step of a process is matched only by its kind and process. Two
    faults of the same kind in the same process therefore both count, even if only one occurred.
    """
    return any(event.fault is fault.kind and _is_event_of(fault, event) for event in trace)


def _is_event_of(fault: Fault, event: TraceEvent) -> bool:
    if fault.kind in BY_MESSAGE:
        return event.details.message == fault.at
    if fault.kind in BY_STEP:
        return event.who in fault.target
    return event.at_us == fault.at


def displayed_events(trace: Sequence[TraceEvent]) -> list[DisplayedEvent]:
    """Return the trace events to show on the lab page.

    Repetitions of an event are merged. Polls in which the sweeper (the recovery process) found no
    work are left out.
    """
    displayed: list[DisplayedEvent] = []
    latest: dict[str, int] = {}
    for event in _without_empty_polls(trace):
        before = latest.get(event.who)
        if before is not None and _is_repeat(displayed[before].event, event):
            displayed[before] = replace(displayed[before], times=displayed[before].times + 1)
            continue
        latest[event.who] = len(displayed)
        displayed.append(DisplayedEvent(event=event))
    return displayed


def _without_empty_polls(trace: Sequence[TraceEvent]) -> list[TraceEvent]:
    """Return the trace without the polls in which the sweeper (the recovery process) found no work.

    A poll is left out if the sweeper's next event is another poll or a failed connection, or if
    there is no next event.
    """
    events: list[TraceEvent] = []
    next_step_did_work: dict[str, bool] = {}
    for event in reversed(trace):
        if not _is_poll(event) or next_step_did_work.get(event.who, False):
            events.append(event)
        next_step_did_work[event.who] = not _is_poll(event) and not event.what.endswith(
            NO_CONNECTION
        )
    return events[::-1]


def _is_poll(event: TraceEvent) -> bool:
    return event.kind is EventKind.STEP and event.what.startswith(POLL_STEP_PREFIXES)


def _is_repeat(before: TraceEvent, event: TraceEvent) -> bool:
    same = (before.kind, before.what, before.whom) == (event.kind, event.what, event.whom)
    return same and event.kind is EventKind.STEP


def _doubt_periods(run: SimulationRun) -> list[DoubtPeriod]:
    """Return the periods in which a participant had voted yes but did not know the outcome.

    If a participant never learns the outcome, its period ends with the run.
    """
    since: dict[str, int] = {}
    ended: list[tuple[str, int, int]] = []
    for event in run.trace:
        if event.kind is not EventKind.STATE or not participant_number(event.who):
            continue
        if event.what in IN_DOUBT_STATES:
            since.setdefault(event.who, event.at_us)
        elif event.who in since and event.what != RESTARTED:
            ended.append((event.who, since.pop(event.who), event.at_us))
    ended += [(who, start_us, run.ended_us) for who, start_us in since.items()]
    return [DoubtPeriod(who=who, start_us=start, end_us=end) for who, start, end in ended]


def summarize_run(run: SimulationRun, baseline: SimulationRun) -> RunSummary:
    """Summarize a run. `baseline` is the same run without faults."""
    periods = _doubt_periods(run)
    usual_us = max([period.span_us for period in _doubt_periods(baseline)], default=0)
    events = _without_empty_polls(run.trace)
    kinds = [event.kind for event in events]
    outcomes = [
        event.what
        for event in events
        if event.who in (LOG, CLASSIC_COORDINATOR) and event.what in ("committed", "aborted")
    ]
    return RunSummary(
        broken=run.broken,
        by_hand=FaultKind.FOREIGN_ENDING in run.fault_counts,
        outcome=outcomes[-1] if outcomes else "",
        uncertain_us=max([period.span_us for period in periods], default=0),
        blocked=tuple([each for each in periods if each.span_us > BLOCKED_FACTOR * usual_us]),
        ended_us=events[-1].at_us if events else 0,
        messages=kinds.count(EventKind.SENT),
        statements=kinds.count(EventKind.STEP),
    )
