"""Describes each event of a simulated transaction in a line of text, in the viewer's language.

The dashboard lists these lines beside the simulation's timeline.
"""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from dataclasses import dataclass

from django.utils.translation import gettext as _
from django.utils.translation import ngettext

from coordination.transactions.simulator.events import EventKind, TraceEvent
from coordination.transactions.simulator.faults import FaultKind

from .arrows import LabArrow, step_name
from .bars import LabBar, state_looks
from .fault_texts import fault_event_text
from .lanes import LaneScheme, participant_number, title_of
from .trace_summary import NO_CONNECTION, RESTARTED, DisplayedEvent


@dataclass(frozen=True, slots=True, kw_only=True)
class LabLine:
    """One line in the lab page's list of simulated events."""

    at_us: int
    who: str
    text: str
    icon: str
    hue: str = ""
    event: TraceEvent
    """The trace event at which a fault is injected if the user adds one to this line."""


def arrow_text(arrow: LabArrow) -> str:
    """Describe an arrow as a line of the event list, such as "“prepare” reaches Participant 1"."""
    if arrow.is_lost:
        text = _("“{message}” does not reach {target}")
    elif arrow.is_pending:
        text = _("“{message}” is sent to {target}")
    else:
        text = _("“{message}” reaches {target}")
    return text.format(message=arrow.label, target=title_of(arrow.target))


def textbook_lines(
    events: Sequence[DisplayedEvent], arrows: Sequence[LabArrow], bars: Sequence[LabBar]
) -> list[LabLine]:
    """Return the event list for the timeline view that shows only the protocol's textbook steps.

    The list has a line for each fault, message arrow and state change.
    """
    scheme = LaneScheme(internals=False)
    # At any one time, messages arrive, then states change, and then the participants reply.
    replies = [
        each for each in arrows if each.start_us == each.end_us and participant_number(each.source)
    ]
    lines = [_arrow_line(arrow) for arrow in arrows if arrow not in replies]
    lines += _state_lines(bars)
    lines += map(_arrow_line, replies)
    lines += [
        _event_line(each, scheme)
        for each in events
        if each.event.what == RESTARTED
        or (
            each.event.kind is EventKind.FAULT
            and each.event.fault is not FaultKind.MESSAGE_REORDERED
            and (each.event.fault is not None or not each.event.details.message)
        )
    ]
    return sorted(lines, key=lambda line: line.at_us)


def internal_lines(events: Sequence[DisplayedEvent]) -> list[LabLine]:
    """Return a line of the lab page's event list for each event, including internal steps."""
    return [_event_line(each, LaneScheme(internals=True)) for each in events]


def _arrow_line(arrow: LabArrow) -> LabLine:
    return LabLine(
        at_us=arrow.end_us,
        who=title_of(arrow.source),
        text=arrow_text(arrow),
        icon="send",
        hue="bad" if arrow.is_lost else "",
        event=arrow.event,
    )


def _state_lines(bars: Sequence[LabBar]) -> Iterator[LabLine]:
    looks = state_looks()
    for bar in bars:
        if bar.event.kind is not EventKind.FAULT and bar.start_us == bar.event.at_us:
            label, icon, hue = looks[bar.state]
            yield LabLine(
                at_us=bar.start_us,
                who=title_of(bar.lane),
                text=_("New state: {state}").format(state=label),
                icon=icon,
                hue=hue,
                event=bar.event,
            )


def _event_line(displayed: DisplayedEvent, scheme: LaneScheme) -> LabLine:
    event = displayed.event
    names = {"message": event.what, "peer": event.whom and title_of(event.whom)}
    is_bad = event.what.endswith(NO_CONNECTION) or bool(event.fault or event.details.message)
    match event.kind:
        case EventKind.SENT:
            icon, text = "send", _("Sends “{message}” to {peer}").format(**names)
        case EventKind.RECEIVED:
            icon, text = "mail", _("Receives “{message}” from {peer}").format(**names)
        case EventKind.STEP:
            icon, text = "db", _step_text(displayed)
        case EventKind.FAULT:
            icon, text = "bolt", fault_event_text(event, scheme)
        case EventKind.NOTIFIED:
            is_commit = event.what.endswith("committed")
            icon, text = (
                "mail",
                _("Learns of the commit") if is_commit else _("Learns of the abort"),
            )
        case EventKind.STATE:
            icon, text = "reg", _state_text(event)
    return LabLine(
        at_us=event.at_us,
        who=scheme.title(event.who),
        text=text,
        icon=icon,
        hue="bad" if is_bad else "",
        event=event,
    )


def _step_text(displayed: DisplayedEvent) -> str:
    event, count = displayed.event, displayed.times
    error = event.what.partition(": ")[2]
    if error == NO_CONNECTION:
        text = _("Cannot reach {server} for {step}")
    elif error:
        text = _("Gets {error} from {step} on {server}")
    else:
        text = _("Runs {step} on {server}")
    text = text.format(step=step_name(event), server=title_of(event.whom), error=error)
    if count == 1:
        return text
    repeated = ngettext("{event} ({count} time)", "{event} ({count} times)", count)
    return repeated.format(event=text, count=count)


def _state_text(event: TraceEvent) -> str:
    if event.what == RESTARTED:
        return _("Restarts")
    if event.who == "broker":
        return _("Accepts a follow-up task")
    if event.who.startswith("register "):
        text = (
            _("A majority stores the no vote of participant {number}")
            if event.what == "no"
            else _("A majority stores the yes vote of participant {number}")
        )
        return text.format(number=event.who.partition(" ")[2])
    state = "aborted" if event.what in ("idle", "tombstone") else event.what
    return _("New state: {state}").format(state=state_looks()[state][0])
