"""Builds the JSON from which the lab page draws the timeline of one simulated transaction.

Times are in microseconds.
"""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import replace
from typing import Any

from coordination.transactions.simulator.events import TraceEvent
from coordination.transactions.simulator.faults import FaultKind

from .arrows import LabArrow, literal_arrows, message_names, textbook_arrows
from .bars import LabBar, bar_labels, fault_end_us, lane_bars, state_looks
from .comparison_params import SimulatedSide
from .fault_offers import offered_faults
from .fault_texts import fault_event_text
from .lanes import COORDINATOR, LaneScheme, note_of, participant_number, title_of
from .narration import arrow_text, internal_lines, textbook_lines
from .shared_faults import CLASSIC
from .trace_summary import EVENTS_MAX, DisplayedEvent, RunSummary, displayed_events


def timeline_json(side: SimulatedSide, summary: RunSummary, *, internals: bool) -> dict[str, Any]:
    """Return the JSON data from which the lab page draws the timeline of one simulated run.

    It has the lanes (rows), state bars, message arrows, faults and the event list.
    """
    scheme, protocol = LaneScheme(internals=internals), side.run.protocol
    events = displayed_events(side.run.trace)
    arrows = _arrows(events, scheme, protocol)
    names = [each.event.who for each in events] + [arrow.target for arrow in arrows]
    names += [
        name for name in side.fault_space.databases if not internals or participant_number(name)
    ]
    lanes = scheme.ordered(names if internals else [COORDINATOR, *names])
    participants = max(map(participant_number, lanes), default=0)
    bars = lane_bars(
        events, scheme, protocol=protocol, participants=participants, blocked=summary.blocked
    )
    lines = internal_lines(events) if internals else textbook_lines(events, arrows, bars)
    # A long run is drawn only as far as it is listed.
    until_us = lines[:EVENTS_MAX][-1].at_us if lines else 0
    return {
        "lanes": [{"title": title_of(lane), "note": note_of(lane)} for lane in lanes],
        "bars": _bars_json([bar for bar in bars if bar.lane in lanes], lanes),
        "arrows": [
            _arrow_json(arrow, lanes)
            for arrow in arrows
            if arrow.end_us <= until_us and arrow.source != arrow.target
        ],
        "faults": [
            _fault_json(each.event, scheme, lanes)
            for each in events
            if each.event.fault not in (None, FaultKind.MESSAGE_REORDERED)
            and each.event.at_us <= until_us
        ],
        "lines": [
            {
                "at": line.at_us,
                "who": line.who,
                "text": line.text,
                "icon": line.icon,
                "hue": line.hue,
                "offers": offered_faults(line.event, side.fault_space),
            }
            for line in lines[:EVENTS_MAX]
        ],
        "more": max(0, len(lines) - EVENTS_MAX),
        "violated": side.run.ended_us if summary.broken else None,
    }


def _arrows(events: Sequence[DisplayedEvent], scheme: LaneScheme, protocol: str) -> list[LabArrow]:
    if protocol == CLASSIC or scheme.internals:
        arrows = literal_arrows(events, scheme)
    else:
        arrows = textbook_arrows(events, protocol)
    if scheme.internals:
        return arrows
    names = message_names(protocol)
    return [replace(arrow, label=names[arrow.label]) for arrow in arrows]


def _bars_json(bars: Sequence[LabBar], lanes: list[str]) -> list[dict[str, Any]]:
    looks = state_looks()
    return [
        {
            "lane": lanes.index(bar.lane),
            "start": bar.start_us,
            "end": bar.end_us,
            "labels": bar_labels(bar, label),
            "icon": icon,
            "hue": "wait" if bar.blocked_us else hue,
        }
        for bar in bars
        for label, icon, hue in [looks[bar.state]]
    ]


def _arrow_json(arrow: LabArrow, lanes: list[str]) -> dict[str, Any]:
    return {
        "source": lanes.index(arrow.source),
        "target": lanes.index(arrow.target),
        "start": arrow.start_us,
        "end": arrow.end_us,
        "label": arrow.label,
        "title": arrow_text(arrow),
        "lost": arrow.is_lost,
        "pending": arrow.is_pending,
    }


def _fault_json(event: TraceEvent, scheme: LaneScheme, lanes: list[str]) -> dict[str, Any]:
    isolated = scheme.ordered(event.details.peers) if event.fault is FaultKind.PARTITION else []
    return {
        "at": event.at_us,
        "end": fault_end_us(event),
        "isolated": [lanes.index(lane) for lane in isolated if lane in lanes],
        "title": f"{scheme.title(event.who)}: {fault_event_text(event, scheme)}",
    }
