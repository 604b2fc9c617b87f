"""The faults that the lab page offers to inject at each event of a simulated transaction."""

from __future__ import annotations

from typing import Final

from django.utils.translation import gettext as _

from coordination.transactions.simulator.events import EventKind, TraceEvent
from coordination.transactions.simulator.fault_syntax import format_fault
from coordination.transactions.simulator.faults import FAULTS_END_US, Fault, FaultKind, FaultSpace

from .lanes import participant_number, title_of

SHORT_US: Final = 100_000
LONG_US: Final = 300_000


def offered_faults(event: TraceEvent, space: FaultSpace) -> list[tuple[str, str]]:
    """Return the label and URL parameter of each fault that the user can inject at `event`."""
    if event.at_us >= FAULTS_END_US:
        return []
    return [
        (label, format_fault(fault))
        for label, fault in (*_numbered_faults(event, space), *_timed_faults(event, space))
        if fault.kind in space.kinds
    ]


def _numbered_faults(event: TraceEvent, space: FaultSpace) -> list[tuple[str, Fault]]:
    number, who = event.number, (event.who,)
    if event.kind in (EventKind.SENT, EventKind.RECEIVED):
        return [
            (_("Lose the message"), Fault(FaultKind.MESSAGE_LOST, number)),
            (_("Duplicate the message"), Fault(FaultKind.MESSAGE_DUPLICATED, number)),
            (_("Delay the message"), Fault(FaultKind.MESSAGE_LATE, number, span_us=LONG_US)),
        ]
    if not number or event.who not in space.processes:
        return []
    crash, pause = FaultKind.CRASH, FaultKind.PAUSE
    return [
        (_("Lose the statement"), Fault(FaultKind.STATEMENT_LOST, number, who)),
        (_("Lose the reply"), Fault(FaultKind.REPLY_LOST, number, who)),
        (_("Crash the process before this step"), Fault(crash, number, who, SHORT_US)),
        (_("Crash the process after this step"), Fault(crash, number, who, SHORT_US, after=True)),
        (_("Pause the process after this step"), Fault(pause, number, who, LONG_US, after=True)),
    ]


def _timed_faults(event: TraceEvent, space: FaultSpace) -> list[tuple[str, Fault]]:
    at_us = event.at_us + 1  # so that the event itself still happens
    names = (event.whom, f"database {participant_number(event.who)}", event.who)
    database = next((name for name in names if name in space.databases), "")
    site = database or next((name for name in names[::-1] if name in space.processes), "")
    offers = []
    if database:
        label = _("Crash {name}").format(name=title_of(database))
        offers.append((label, Fault(FaultKind.DATABASE_CRASH, at_us, (database,), SHORT_US)))
    if site:
        label = _("Isolate {name}").format(name=title_of(site))
        offers.append((label, Fault(FaultKind.PARTITION, at_us, (site,), LONG_US)))
    return offers
