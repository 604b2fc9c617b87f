"""Turn the trace of a simulated transaction into the bars of the lab page's timeline.

Each lane (row) of the timeline is a process or server, and its bars show its state over time.
"""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from dataclasses import dataclass, replace

from django.utils.translation import gettext as _
from django.utils.translation import pgettext

from coordination.transactions.simulator.events import EventKind, TraceEvent
from coordination.transactions.simulator.faults import FAULTS_END_US, FaultKind

from ..format.humanize import micros
from .arrows import step_name
from .lanes import ACCEPTORS, COORDINATOR, LOG, LaneScheme, participant_number
from .shared_faults import CLASSIC
from .trace_summary import RESTARTED, DisplayedEvent, DoubtPeriod

_DOUBT = ("prepared", "ready", "reserved", "pre-committed")


@dataclass(frozen=True, slots=True, kw_only=True)
class LabBar:
    """A timeline bar that shows one lane's state from `start_us` until `end_us`.

    If `end_us` is None, the state lasts until the end of the run.
    """

    lane: str
    state: str
    start_us: int
    end_us: int | None
    blocked_us: int = 0
    """How long the participant was blocked waiting for the outcome, or 0 if it was not blocked.

    This is the length of the whole wait, which may span several bars.
    """
    event: TraceEvent


def state_looks() -> dict[str, tuple[str, str, str]]:
    """Return the label, icon and colour of each timeline state. Green is reserved for commits."""
    return {
        "collecting": (pgettext("lab state", "collecting votes"), "busy", "busy"),
        "running steps": (pgettext("lab state", "running steps"), "busy", "busy"),
        "pre-committing": (pgettext("lab state", "pre-committing"), "send", "busy"),
        "finishing": (pgettext("lab state", "finishing"), "send", "busy"),
        "finished": (pgettext("lab state", "finished"), "ended", "idle"),
        "working": (pgettext("lab state", "working"), "busy", "busy"),
        "prepared": (pgettext("lab state", "PREPARED"), "lock", "wait"),
        "ready": (pgettext("lab state", "PREPARED"), "lock", "wait"),
        "reserved": (pgettext("lab state", "RESERVED"), "lock", "wait"),
        "pre-committed": (pgettext("lab state", "PRE-COMMITTED"), "lock", "busy"),
        "committed": (pgettext("lab state", "COMMITTED"), "ok", "ok"),
        "done": (pgettext("lab state", "APPLIED"), "check", "busy"),
        "aborted": (pgettext("lab state", "ABORTED"), "x", "idle"),
        "compensated": (pgettext("lab state", "COMPENSATED"), "undo", "idle"),
        "some votes": (pgettext("lab state", "votes missing"), "reg", "busy"),
        "commit": (pgettext("lab state", "COMMIT"), "reg", "ok"),
        "abort": (pgettext("lab state", "ABORT"), "reg", "idle"),
        "down": (pgettext("lab state", "DOWN"), "bolt", "unknown"),
        "paused": (pgettext("lab state", "PAUSED"), "pause", "unknown"),
    }


def bar_labels(bar: LabBar, label: str) -> list[str]:
    """Return alternative captions for a timeline bar, longest first.

    `label` is the display name of the bar's state.
    """
    if not bar.blocked_us:
        return [label]
    span = micros(bar.blocked_us)
    return [
        _("{state}, blocked for {span}").format(state=label, span=span),
        _("Blocked for {span}").format(span=span),
        label,
    ]


def lane_bars(
    events: Sequence[DisplayedEvent],
    scheme: LaneScheme,
    *,
    protocol: str,
    participants: int,
    blocked: Sequence[DoubtPeriod],
) -> list[LabBar]:
    """Return the state bars of all timeline lanes.

    During a crash or pause, a bar for that outage replaces the lane's state bar.
    """
    trace = [each.event for each in events]
    changes = list(_state_changes(trace, scheme, protocol, participants))
    if not scheme.internals or protocol == CLASSIC:
        changes += _coordinator_changes(trace, changes, protocol)
    bars: list[LabBar] = []
    latest: dict[str, int] = {}
    for change in sorted(changes, key=lambda each: each.start_us):
        before = latest.get(change.lane)
        if before is not None:
            if bars[before].state == change.state:
                continue
            bars[before] = replace(bars[before], end_us=change.start_us)
        latest[change.lane] = len(bars)
        bars.append(replace(change, blocked_us=_blocked_us(change, scheme, blocked)))
    bars = [bar for bar in bars if bar.state]
    for outage in _outages(trace, scheme):
        bars = [part for bar in bars for part in _outside(bar, outage)] + [outage]
    return [bar for bar in bars if bar.start_us != bar.end_us]


def _change(lane: str, state: str, event: TraceEvent) -> LabBar:
    return LabBar(lane=lane, state=state, start_us=event.at_us, end_us=None, event=event)


def _state_changes(
    trace: Sequence[TraceEvent], scheme: LaneScheme, protocol: str, participants: int
) -> Iterator[LabBar]:
    states: dict[str, str] = {}
    votes: dict[str, str] = {}
    for event in trace:
        lane = scheme.lane(event.whom if event.kind is EventKind.STEP else event.who)
        before, state = states.get(lane, ""), None
        if event.kind is EventKind.STEP and participant_number(lane):
            state = _state_after_step(event, before)
        elif event.kind is not EventKind.STATE or event.what == RESTARTED:
            continue
        elif lane == ACCEPTORS:
            votes[event.who] = event.what
            state = "commit" if len(votes) == participants else "some votes"
            state = "abort" if "no" in votes.values() else state
        elif lane == LOG:
            state = "commit" if event.what == "committed" else "abort"
        elif event.what in ("idle", "tombstone"):
            state = "compensated" if before == "done" else "aborted"
        elif lane == COORDINATOR or participant_number(lane):
            state = "reserved" if (protocol, event.what) == ("tcc", "prepared") else event.what
        if state is not None:
            states[lane] = state
            yield _change(lane, state, event)


def _state_after_step(event: TraceEvent, before: str) -> str | None:
    """Infer a participant's state after a step, for states that the simulator does not report.

    Return "" if the participant no longer has a state to show, or None if nothing changes.
    """
    if event.what == "branch.enter" and not before:
        return "working"
    if event.what == "branch.precommit" and before == "prepared":
        return "pre-committed"
    # A participant that only read, or voted no, has nothing left to finish.
    return "" if before == "working" and step_name(event) != "branch.enter" else None


def _coordinator_changes(
    trace: Sequence[TraceEvent], changes: Sequence[LabBar], protocol: str
) -> list[LabBar]:
    first = "running steps" if protocol == "saga" else "collecting"
    added = [_change(COORDINATOR, first, event) for event in trace[:1]]
    decisions = [each for each in changes if each.lane == LOG]
    # With acceptors, a participant can be finished before the log has the decision.
    finish = next((each for each in trace if each.what == "branch.finish"), None)
    if finish and all(finish.at_us < each.start_us for each in decisions):
        added.append(_change(COORDINATOR, "finishing", finish))
    precommit = next((each for each in trace if step_name(each) == "branch.precommit"), None)
    if precommit and all(precommit.at_us < each.start_us for each in decisions):
        added.append(_change(COORDINATOR, "pre-committing", precommit))
    if protocol != CLASSIC and decisions:
        added.append(replace(decisions[0], lane=COORDINATOR, state="finishing"))
        final = {each.lane: each for each in changes if participant_number(each.lane)}
        if not any(each.state in _DOUBT for each in final.values()):
            last = max([decisions[0], *final.values()], key=lambda each: each.start_us)
            added.append(replace(last, lane=COORDINATOR, state="finished"))
    return added


def _blocked_us(bar: LabBar, scheme: LaneScheme, blocked: Sequence[DoubtPeriod]) -> int:
    for period in blocked if bar.state in _DOUBT else ():
        if scheme.lane(period.who) == bar.lane and period.start_us <= bar.start_us < period.end_us:
            return period.span_us
    return 0


def fault_end_us(event: TraceEvent) -> int:
    """Return when a crash, pause or partition ends. That may be after the run has ended."""
    return min(event.at_us + event.details.span_us, FAULTS_END_US)


def _outages(trace: Sequence[TraceEvent], scheme: LaneScheme) -> Iterator[LabBar]:
    """Yield a timeline bar for each crash and pause.

    The bar ends early if another process that is shown in the same lane performs a step.
    """
    for index, event in enumerate(trace):
        lane = scheme.lane(event.who)
        if event.fault not in (FaultKind.CRASH, FaultKind.DATABASE_CRASH, FaultKind.PAUSE):
            continue
        if lane in ("", ACCEPTORS):  # a majority works without one acceptor
            continue
        takeovers = (
            later.at_us
            for later in trace[index:]
            if later.kind is EventKind.STEP
            and later.who != event.who
            and scheme.lane(later.who) == lane
        )
        end_us = min(fault_end_us(event), next(takeovers, FAULTS_END_US))
        state = "paused" if event.fault is FaultKind.PAUSE else "down"
        yield replace(_change(lane, state, event), end_us=end_us)


def _outside(bar: LabBar, outage: LabBar) -> Iterator[LabBar]:
    """Yield the parts of a timeline bar that lie outside `outage`, the bar of a crash or pause."""
    if bar.lane != outage.lane or outage.end_us is None:
        yield bar
        return
    if bar.start_us < outage.start_us:
        ends_first = bar.end_us is not None and bar.end_us < outage.start_us
        yield bar if ends_first else replace(bar, end_us=outage.start_us)
    if bar.end_us is None or bar.end_us > outage.end_us:
        yield replace(bar, start_us=max(bar.start_us, outage.end_us))
