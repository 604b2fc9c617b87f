"""Translated descriptions of the faults that the lab page injects into a simulation.

They cover planned faults, faults that occurred, and invalid faults in the URL.
"""

from __future__ import annotations

from django.utils.translation import gettext as _

from coordination.transactions.simulator.events import TraceEvent
from coordination.transactions.simulator.fault_syntax import FaultRule, InvalidFault
from coordination.transactions.simulator.faults import Fault, FaultKind

from ..format.humanize import micros
from .lanes import LaneScheme, title_of
from .shared_faults import CRASH_US, OUTAGE_US, PARTITION_US, SharedFault


def shared_fault_titles() -> dict[SharedFault, str]:
    """Return the short name of each fault that can be injected into both compared protocols."""
    return {
        SharedFault.PARTITION: _("A participant is cut off"),
        SharedFault.COORDINATOR_CRASH: _("The coordinator crashes"),
        SharedFault.LOG_OUTAGE: _("The log is down after prepare"),
        SharedFault.LOST_VOTE: _("A vote is lost"),
        SharedFault.EARLY_LOG_OUTAGE: _("The log is down before the votes"),
    }


def shared_fault_text(fault: SharedFault) -> str:
    """Return a sentence that says what fails, when and for how long."""
    texts = {
        SharedFault.PARTITION: _(
            "Once every participant has prepared, the last one is cut off for {partition}."
        ),
        SharedFault.COORDINATOR_CRASH: _(
            "Right after the last vote, the coordinator's process crashes for {crash}."
        ),
        SharedFault.LOG_OUTAGE: _(
            "Once every participant has prepared, the coordinator's log is down for {outage}."
        ),
        SharedFault.LOST_VOTE: _("Participant 1 prepares, but its yes vote is lost."),
        SharedFault.EARLY_LOG_OUTAGE: _(
            "Before the first vote is recorded, the coordinator's log is down for {crash}."
        ),
    }
    return texts[fault].format(
        partition=micros(PARTITION_US), crash=micros(CRASH_US), outage=micros(OUTAGE_US)
    )


def planned_fault_text(fault: Fault) -> str:
    """Describe a fault that is injected into one protocol."""
    texts = {
        FaultKind.MESSAGE_LOST: _("Message {number} is lost"),
        FaultKind.MESSAGE_DUPLICATED: _("Message {number} is duplicated"),
        FaultKind.MESSAGE_LATE: _("Message {number} is {span} late"),
        FaultKind.PARTITION: _("{who}: cut off at {time} for {span}"),
        FaultKind.CRASH: _("{who}: crash after step {number} for {span}")
        if fault.after
        else _("{who}: crash before step {number} for {span}"),
        FaultKind.PAUSE: _("{who}: pause after step {number} for {span}")
        if fault.after
        else _("{who}: pause before step {number} for {span}"),
        FaultKind.STATEMENT_LOST: _("{who}: the statement of step {number} is lost"),
        FaultKind.REPLY_LOST: _("{who}: the reply to step {number} is lost"),
        FaultKind.DATABASE_CRASH: _("{who}: crash at {time} for {span}"),
        FaultKind.CLOCK_JUMP: _("{who}: the clock jumps forward by {span} at {time}")
        if fault.span_us >= 0
        else _("{who}: the clock jumps back by {span} at {time}"),
        FaultKind.FOREIGN_ENDING: _("{who}: manual commit at {time}")
        if fault.after
        else _("{who}: manual rollback at {time}"),
    }
    return texts[fault.kind].format(
        who=" + ".join(map(title_of, fault.target)),
        number=fault.at,
        time=micros(fault.at),
        span=micros(abs(fault.span_us)),
    )


def fault_event_text(event: TraceEvent, scheme: LaneScheme) -> str:
    """Describe a fault that occurred in a simulation.

    The text omits the affected process (`event.who`), because the page shows that name beside it.
    """
    details = event.details
    texts = {
        None: _("The partition drops “{subject}” from {peers}")
        if details.message
        else _("The partition heals"),
        FaultKind.MESSAGE_LOST: _("The message “{subject}” is lost"),
        FaultKind.MESSAGE_DUPLICATED: _("The message “{subject}” is duplicated"),
        FaultKind.MESSAGE_LATE: _("The message “{subject}” is delayed by {span}"),
        FaultKind.MESSAGE_REORDERED: _("The message “{subject}” arrives out of order"),
        FaultKind.PARTITION: _("Cuts off {peers} for {span}"),
        FaultKind.CRASH: _("Crashes for {span}"),
        FaultKind.PAUSE: _("Pauses for {span}"),
        FaultKind.STATEMENT_LOST: _("A statement to {peers} is lost"),
        FaultKind.REPLY_LOST: _("The reply from {peers} is lost"),
        FaultKind.DATABASE_CRASH: _("Crashes for {span}"),
        FaultKind.CLOCK_JUMP: _("The clock jumps forward by {span}")
        if details.span_us >= 0
        else _("The clock jumps back by {span}"),
        FaultKind.FOREIGN_ENDING: _("An operator commits the branch manually")
        if details.after
        else _("An operator rolls back the branch manually"),
    }
    if scheme.internals and details.subject and details.after:
        texts[FaultKind.CRASH] = _("Crashes after {subject} for {span}")
        texts[FaultKind.PAUSE] = _("Pauses after {subject} for {span}")
    elif scheme.internals and details.subject:
        texts[FaultKind.CRASH] = _("Crashes before {subject} for {span}")
        texts[FaultKind.PAUSE] = _("Pauses before {subject} for {span}")
    return texts[event.fault].format(
        subject=details.subject,
        peers=" + ".join(dict.fromkeys(map(scheme.title, details.peers))),
        span=micros(abs(details.span_us)),
    )


def invalid_fault_text(text: str, error: InvalidFault) -> str:
    """Explain why a fault in the URL was ignored."""
    reasons = {
        FaultRule.SYNTAX: _("Write it as KIND,NUMBER[,TARGET[,MICROSECONDS[,after]]]."),
        FaultRule.KNOWN_KIND: _("“{value}” is not a kind of fault. Choose from {valid}."),
        FaultRule.INTEGER: _("“{value}” is not an integer."),
        FaultRule.SUPPORTED_KIND: _("This protocol has no “{value}”. Choose from {valid}."),
        FaultRule.POSITION: _("{value} is not a valid position. Use 1 to {most}."),
        FaultRule.TIME: _("{value} is not a valid time. Use 0 to {most} microseconds."),
        FaultRule.DURATION: _("The duration must be from {least} to {most} s."),
        FaultRule.NO_TARGET: _("A fault of a message takes no target."),
        FaultRule.KNOWN_TARGET: _("“{value}” is not a valid target. Choose from {valid}."),
        FaultRule.ONE_TARGET: _("This fault takes only one target."),
    }
    reason = reasons[error.rule].format(**error.params)
    return _("Ignored the fault “{fault}”. {reason}").format(fault=text[:80], reason=reason)
