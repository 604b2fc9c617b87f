"""The trace of a simulation run: events that can be printed or drawn as a sequence diagram."""

import hashlib
from collections.abc import Iterable
from dataclasses import dataclass
from enum import StrEnum

from coordination.transactions.simulator.faults import FaultKind


class EventKind(StrEnum):
    """The type of an event in a simulation's trace, which determines how a diagram draws it."""

    SENT = "sent"
    """The event's process (`who`) sent a message to another process (`whom`)."""
    RECEIVED = "received"
    """The event's process (`who`) received a message."""
    STEP = "step"
    """The event's process (`who`) ran a statement on a simulated server (`whom`)."""
    STATE = "state"
    """The simulated process, server or branch that the event names (`who`) entered a new state."""
    NOTIFIED = "told"
    """The event's process (`who`) learned whether the transaction committed or aborted."""
    FAULT = "fault"


@dataclass(frozen=True, slots=True, kw_only=True)
class FaultDetails:
    """The parameters of an injected fault, kept as data so that descriptions can be translated."""

    subject: str = ""
    """The name of the step or message that the fault hit, if it has one."""
    after: bool = False
    """Whether the fault came after the process's step instead of before it.

    If the fault is an operator finishing a branch, True means commit and False means roll back.
    """
    span_us: int = 0
    message: int = 0
    """The number of the message that the fault hit."""
    peers: tuple[str, ...] = ()
    """The names of the other processes or servers that the fault involves.

    They are the other end of the affected statement or message, or one side of a network partition.
    """


NO_DETAILS = FaultDetails()


@dataclass(frozen=True, slots=True)
class TraceEvent:
    """One event in a simulation's trace. Times are virtual microseconds since the start."""

    at_us: int
    kind: EventKind
    who: str
    what: str
    whom: str = ""
    number: int = 0
    """The number of the message or step that this event describes, which faults use to target it.

    A message has the same number when it is sent and when it is received. Steps are numbered within
    their process.
    """
    fault: FaultKind | None = None
    details: FaultDetails = NO_DETAILS

    def __str__(self) -> str:
        at = f"{self.at_us / 1000:12.3f} ms"
        mark = "!" if self.fault is not None else " "
        match self.kind:
            case EventKind.SENT:
                text = f"--> {self.whom}: {self.what} (message {self.number})"
            case EventKind.RECEIVED:
                text = f"<-- {self.whom}: {self.what} (message {self.number})"
            case EventKind.STEP:
                text = f"at {self.whom}: {self.what} (step {self.number})"
            case EventKind.STATE:
                text = f"is {self.what}"
            case _:
                text = self.what
        return f"{at} {mark} {self.who:<12} {text}"


def format_events(events: Iterable[TraceEvent]) -> str:
    """Format the events, one on each line."""
    return "\n".join(str(event) for event in events)


def digest(events: Iterable[TraceEvent]) -> str:
    """Return a hash of a run's events, to check whether two runs were identical."""
    text = "\n".join(
        f"{e.at_us}|{e.kind.value}|{e.who}|{e.what}|{e.whom}|{e.number}|{e.fault}" for e in events
    )
    return hashlib.sha256(text.encode()).hexdigest()
