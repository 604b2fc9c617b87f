"""Turn the trace of a simulated transaction into the arrows of the lab page's timeline.

The timeline has two views. The internals view has an arrow for each message and SQL statement. The
textbook view shows only the steps of the protocol's standard description, and draws each vote as an
arrow from its participant.
"""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from dataclasses import dataclass, replace

from django.utils.translation import pgettext

from coordination.transactions.simulator.events import EventKind, TraceEvent
from coordination.transactions.simulator.faults import FaultKind

from .lanes import ACCEPTORS, COORDINATOR, LOG, LaneScheme, participant_lane, participant_number
from .trace_summary import NO_CONNECTION, DisplayedEvent


@dataclass(frozen=True, slots=True, kw_only=True)
class LabArrow:
    """An arrow for a message or SQL statement between two lanes (rows) of the timeline."""

    source: str
    target: str
    start_us: int
    end_us: int
    label: str
    is_lost: bool = False
    is_pending: bool = False
    """Whether the trace shows no arrival, because the recipient was down or the run had ended."""
    event: TraceEvent
    """The trace event at which a fault is injected if the user adds one to this arrow."""


def message_names(protocol: str) -> dict[str, str]:
    """Return the translated textbook name of each protocol message, keyed by its internal name."""
    names = {
        "can-commit?": pgettext("protocol message", "can commit?"),
        "prepare": pgettext("protocol message", "prepare"),
        "vote": pgettext("protocol message", "vote"),
        "yes": pgettext("protocol message", "yes"),
        "no": pgettext("protocol message", "no"),
        "read_only": pgettext("protocol message", "read-only"),
        "pre-commit": pgettext("protocol message", "pre-commit"),
        "ack": pgettext("protocol message", "ack"),
        "decide": pgettext("protocol message", "decide"),
        "read": pgettext("protocol message", "read"),
        "outcome?": pgettext("protocol message", "outcome?"),
        "do-commit": pgettext("protocol message", "commit"),
        "abort": pgettext("protocol message", "abort"),
    }
    if protocol == "tcc":
        names["prepare"] = pgettext("protocol message", "try")
        names["do-commit"] = pgettext("protocol message", "confirm")
        names["abort"] = pgettext("protocol message", "cancel")
    if protocol == "saga":
        names["prepare"] = pgettext("protocol message", "run step")
        names["vote"] = pgettext("protocol message", "result")
        names["abort"] = pgettext("protocol message", "compensate")
    return names


def step_name(event: TraceEvent) -> str:
    """Return the name of a simulation step, without the error text that may follow a colon."""
    return event.what.partition(":")[0]


def literal_arrows(events: Sequence[DisplayedEvent], scheme: LaneScheme) -> list[LabArrow]:
    """Return a timeline arrow for each message and SQL statement of a simulated run.

    Each arrow is labelled with the simulator's own name for the message or statement.
    """
    arrows: list[LabArrow] = []
    in_flight: list[TraceEvent] = []

    def add(event: TraceEvent, target: str, end_us: int, label: str, *, is_lost: bool) -> None:
        arrows.append(
            LabArrow(
                source=scheme.lane(event.who),
                target=scheme.lane(target),
                start_us=event.at_us,
                end_us=end_us,
                label=label,
                is_lost=is_lost,
                event=event,
            )
        )

    for event in (each.event for each in events):
        details = event.details
        if event.kind is EventKind.STEP:
            label = step_name(event).rpartition(".")[2]
            add(event, event.whom, event.at_us, label, is_lost=event.what.endswith(NO_CONNECTION))
        elif event.kind is EventKind.SENT:
            in_flight.append(event)
        elif event.fault in (FaultKind.MESSAGE_LOST, FaultKind.STATEMENT_LOST):
            # A lost message has no recipient yet, so it is drawn to the first possible one.
            add(event, details.peers[0], event.at_us, details.subject, is_lost=True)
        elif event.kind is EventKind.RECEIVED or (event.fault is None and details.message):
            key = (event.number or details.message, event.who)
            if sent := next((each for each in in_flight if (each.number, each.whom) == key), None):
                in_flight.remove(sent)
                add(sent, sent.whom, event.at_us, sent.what, is_lost=event.kind is EventKind.FAULT)
    for sent in in_flight:
        add(sent, sent.whom, sent.at_us, sent.what, is_lost=False)
        arrows[-1] = replace(arrows[-1], is_pending=True)
    return arrows


def textbook_arrows(events: Sequence[DisplayedEvent], protocol: str) -> list[LabArrow]:
    """Return timeline arrows that show a simulated run of one of Concord's protocols.

    The arrows show the protocol's messages as a textbook would, without Concord's internal steps.
    Retries that change nothing are left out.
    """
    reader = _TextbookReader(protocol)
    arrows: list[LabArrow] = []
    was_lost: dict[tuple[str, str, str], bool] = {}
    finished: set[str] = set()
    for each in events:
        for arrow in reader.read(each.event):
            key = (arrow.source, arrow.target, arrow.label)
            is_repeat = was_lost.get(key) == arrow.is_lost and (
                arrow.is_lost or arrow.label != "prepare"
            )
            if is_repeat or not finished.isdisjoint(key):
                continue
            was_lost[key] = arrow.is_lost
            arrows.append(arrow)
            if each.event.what == "branch.finish" and arrow.target != LOG:
                finished.add(arrow.target)
    return arrows


class _TextbookReader:
    """Converts simulator events to the arrows of the timeline's textbook view.

    It keeps state between events, to attribute each step to the coordinator or a participant.
    """

    def __init__(self, protocol: str) -> None:
        self.has_acceptors = protocol == "paxos"
        self.requested_us: dict[str, int] = {}
        """When each participant was last asked to prepare, until it begins."""
        self.unsent_votes: dict[str, dict[str, int]] = {}
        """The votes that each simulated process has yet to write to the coordinator's database.

        Maps a process name to {participant's lane: start time of the vote's arrow in microseconds}.
        """
        self.is_aborted = False
        self.register_votes: dict[str, str] = {}
        self.readers: set[str] = set()
        """The simulated processes that are reading votes from the Paxos acceptors.

        A process stays in this set until its next step on another server, so that the whole read
        gets only one arrow.
        """

    def read(self, event: TraceEvent) -> Iterator[LabArrow]:
        """Process the next trace event, and yield the arrows that it completes."""
        if event.kind is EventKind.SENT and event.what.startswith("prepare "):
            for number in event.what.partition(" ")[2].split("+"):
                self.requested_us[participant_lane(number)] = event.at_us
        elif event.kind is EventKind.STATE and event.who == LOG:
            self.is_aborted |= event.what == "aborted"
        elif event.kind is EventKind.STATE and event.who.startswith("register "):
            self.register_votes[participant_lane(event.who.partition(" ")[2])] = event.what
            self.is_aborted |= event.what == "no"
        elif event.fault is FaultKind.CRASH:
            self.unsent_votes.pop(event.who, None)
        elif event.fault is FaultKind.REPLY_LOST:
            yield from self._lost_reply(event)
        elif event.kind is EventKind.STEP:
            arrow = LabArrow(
                source=COORDINATOR,
                target=LaneScheme(internals=False).lane(event.whom),
                start_us=event.at_us,
                end_us=event.at_us,
                label="",
                is_lost=event.what.endswith(NO_CONNECTION),
                event=event,
            )
            if arrow.target == ACCEPTORS:
                yield from self._acceptor_step(arrow)
            else:
                self.readers.discard(event.who)
                yield from self._database_step(arrow)

    def _lost_reply(self, event: TraceEvent) -> Iterator[LabArrow]:
        number = participant_number(event.details.peers[0])
        if number and event.details.subject == "branch.prepare":
            source = participant_lane(number)
            self.unsent_votes.get(event.who, {}).pop(source, None)
            yield LabArrow(
                source=source,
                target=ACCEPTORS if self.has_acceptors else LOG,
                start_us=event.at_us,
                end_us=event.at_us,
                label="vote",
                is_lost=True,
                event=event,
            )

    def _acceptor_step(self, arrow: LabArrow) -> Iterator[LabArrow]:
        who = arrow.event.who
        own_votes = self.unsent_votes.get(who, {})
        if not own_votes and who not in self.readers and not arrow.is_lost:
            self.readers.add(who)
            yield replace(arrow, label="read")
        for lane, vote in self.register_votes.items():
            source = lane if lane in own_votes else COORDINATOR
            yield replace(
                arrow, source=source, start_us=own_votes.get(lane, arrow.end_us), label=vote
            )
        self.register_votes.clear()

    def _database_step(self, arrow: LabArrow) -> Iterator[LabArrow]:
        event, name = arrow.event, step_name(arrow.event)
        own_votes = self.unsent_votes.setdefault(event.who, {})
        if name == "branch.enter":
            own_votes[arrow.target] = event.at_us
            start_us = self.requested_us.pop(arrow.target, event.at_us)
            yield replace(arrow, start_us=start_us, label="prepare")
        elif name in ("branch.prepare", "branch.commit"):
            own_votes[arrow.target] = event.at_us
        elif name == "branch.vote":
            # With acceptors, the log only gets a copy of each vote.
            for lane, start_us in own_votes.items():
                if lane != LOG and (arrow.is_lost or not self.has_acceptors):
                    yield replace(arrow, source=lane, start_us=start_us, label="vote")
            own_votes.clear()
        elif name == "branch.precommit":
            yield replace(arrow, label="pre-commit")
        elif name == "tx.decide":
            yield replace(arrow, label="decide")
        elif name in ("branch.finish", "branch.tombstone"):
            is_abort = self.is_aborted or name == "branch.tombstone"
            own_votes.pop(arrow.target, None)
            yield replace(arrow, label="abort" if is_abort else "do-commit")
        elif arrow.is_lost and arrow.target == LOG:
            yield replace(arrow, label="read")
