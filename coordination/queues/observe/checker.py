"""Checks that no queue message is lost, or is delivered, acked or nacked after its ack.

Lost messages are detected by counting (`message_counts.py`). The other violations are detected by
reading the store's events in order. The checker keeps its own state, independent of the stores and
the dashboard's tables, so that it can detect their mistakes. If events are missing, the checker
discards its per-message state, which could otherwise cause false violations. This module does no
I/O.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator, Mapping
from dataclasses import asdict, dataclass, field
from enum import StrEnum
from typing import Any

from coordination.kernel.events import StoreEvent
from coordination.kernel.timestamps import from_us
from coordination.kernel.violations import Finding
from coordination.queues.core.message_counts import QueueCounts
from coordination.queues.observe.continuity import KnownDepth, KnownTotals
from coordination.queues.observe.projection import message_ids_of

EVIDENCE_IDS_MAX = 20
"""The maximum number of message ids in the evidence of one violation."""


class QueueViolationKind(StrEnum):
    """The invariant that was violated."""

    UNBALANCED = "unbalanced"
    """Messages are missing from a queue, or it holds messages that were never published."""
    UNDELIVERABLE = "misplaced"
    """Messages are stored but are not ready, delayed or in flight, so they cannot be delivered."""
    ACKED_TWICE = "acked_twice"
    """The store accepted a second ack for a message."""
    AFTER_ACK = "after_ack"
    """An acked message was delivered, failed or released."""
    DELIVERED_TWICE = "taken_twice"
    """A message was delivered while another consumer held it."""


@dataclass(slots=True, kw_only=True)
class QueueCheckCounts:
    """Statistics of the queue audit: how many events and messages it has checked.

    The field names are stored as JSON keys in the audit's saved result.
    """

    events: int = 0
    taken: int = 0
    acked: int = 0
    refused: int = 0
    """The number of receipts that the store correctly rejected as no longer valid."""
    gaps: int = 0
    unreadable: int = 0


@dataclass(slots=True, kw_only=True)
class MessageAuditState:
    """What the invariant checker knows about one message: its current lease, or that it was acked.

    `taker` is the op id of the `reserve` call that leased the message. The field names are saved in
    the database.
    """

    acked: bool
    attempt: int = 0
    taker: str = ""
    until_us: int = 0
    at_us: int = 0


@dataclass(slots=True)
class QueueAuditState:
    """What the invariant checker knows about one queue.

    Every field except `key` and `messages` is saved as JSON, with the field name as its key.
    """

    key: str
    era: int = 0
    version: int = 0
    """The store's number for the last checked event; 0 if the store does not number events."""
    found: int = 0
    """The number of violations found so far."""
    missing: int = 0
    """How many messages were missing at the last count (negative for a surplus). It is saved so
    that the same mismatch is reported only once.
    """
    misplaced: int = 0
    came: int = 0
    """How many messages had ever entered the queue when the auditor last counted its messages.

    It is 0 until the first count.
    """
    published: int = 0
    """How many of the messages that had entered the queue (`came`) were published to it directly,
    not moved or redriven.
    """
    generation: int = 0
    """A number that is incremented whenever some of the queue's events are lost.

    Per-message state that was saved under an earlier number may be wrong, and is ignored.
    """
    totals: KnownTotals = field(default_factory=KnownTotals)
    depth: KnownDepth = field(default_factory=KnownDepth)
    messages: dict[str, MessageAuditState] = field(default_factory=dict)
    """The checker's state of individual messages, by message id.

    It holds only the messages that the auditor has loaded from the database or seen since. Only
    reserved and acked messages have such state.
    """

    def as_json(self) -> dict[str, Any]:
        """Return the queue's audit state as JSON values to save, without `key` and `messages`."""
        limits = {"totals": asdict(self.totals), "depth": asdict(self.depth)}
        return {column: getattr(self, column) for column in _STORED_FIELDS} | limits

    @classmethod
    def from_json(cls, key: str, saved: Mapping[str, Any]) -> QueueAuditState:
        """Rebuild the audit state of the queue `key` from `saved`, a result of `as_json`."""
        return cls(
            key,
            totals=KnownTotals(**saved.get("totals", {})),
            depth=KnownDepth(**saved.get("depth", {})),
            **{column: saved[column] for column in _STORED_FIELDS},
        )


_STORED_FIELDS = (
    "era",
    "version",
    "found",
    "missing",
    "misplaced",
    "came",
    "published",
    "generation",
)
_Violation = tuple[QueueViolationKind, str, dict[str, Any]]


def check_event(
    state: QueueAuditState, event: StoreEvent, counts: QueueCheckCounts
) -> list[Finding]:
    """Check a queue's next event against the invariants, and return any violations.

    Updates the checker's `state` for the queue and the statistics in `counts`. If earlier events
    are missing or this event is unreadable, the per-message state is discarded.
    """
    version, generation = event.data.get("version", 0), event.data.get("era", 0)
    reuses_number = isinstance(version, int) and 0 < version <= state.version
    state.totals.add_event(
        event.kind, len(message_ids_of(event)), event.at_us, reuses_number=reuses_number
    )
    if not isinstance(version, int) or not isinstance(generation, int):
        version, generation = state.version, state.era
        counts.unreadable += 1
    has_history = state.version > 0 or state.era > 0
    if generation != state.era or (version and has_history and version != state.version + 1):
        counts.gaps += 1
        discard_messages(state)
    state.version, state.era = version, generation
    counts.events += 1
    try:
        violations = list(_RULES.get(event.kind, _on_other)(state, event, counts))
    except KeyError, IndexError, TypeError, ValueError, OverflowError:
        counts.unreadable += 1
        discard_messages(state)
        return []
    if not violations:
        return []
    at = event.at.isoformat()
    return [
        _finding(state, kind, summary, {"at": at, **evidence})
        for kind, summary, evidence in violations
    ]


def discard_messages(state: QueueAuditState) -> None:
    """Discard the checker's per-message state, which may be wrong after lost or unreadable
    events.
    """
    state.messages.clear()
    state.generation += 1


def check_counts(
    state: QueueAuditState, message_counts: QueueCounts, missing_ids: list[str]
) -> list[Finding]:
    """Check that a queue stores as many messages as its totals imply, and that all of them can be
    delivered. Update `state`, and return the violations that were not reported before.

    `missing_ids` are the ids of the missing messages, as far as they are known.
    """
    state.came, state.published = message_counts.total_in, message_counts.totals.published
    findings = []
    if message_counts.exact and message_counts.missing != state.missing:
        state.missing = message_counts.missing
        if message_counts.missing:
            findings.append(_unbalanced(state, message_counts, missing_ids))
    if message_counts.undeliverable != state.misplaced:
        state.misplaced = message_counts.undeliverable
        if message_counts.undeliverable:
            summary = (
                f"{_message_count(abs(message_counts.undeliverable))} stored but not ready, "
                "delayed or in flight, and will never be delivered"
            )
            findings.append(
                _finding(
                    state,
                    QueueViolationKind.UNDELIVERABLE,
                    summary,
                    _count_evidence(message_counts),
                )
            )
    return findings


def was_rolled_back(state: QueueAuditState, message_counts: QueueCounts) -> bool:
    """Return whether the store's totals went backwards, as after a restore, restart or flush."""
    return message_counts.total_in < state.came or 0 < message_counts.version < state.version


def _unbalanced(
    state: QueueAuditState, message_counts: QueueCounts, missing_ids: list[str]
) -> Finding:
    listed = missing_ids[:EVIDENCE_IDS_MAX]
    if message_counts.missing > 0:
        named = f": {', '.join(listed)}" if listed else ""
        summary = (
            f"{_message_count(message_counts.missing)} missing without having been acked, "
            f"dead-lettered, purged or moved{named}"
        )
    else:
        summary = (
            f"{_message_count(-message_counts.missing)} in the queue without having been "
            "published or moved to it"
        )
    return _finding(
        state,
        QueueViolationKind.UNBALANCED,
        summary,
        _count_evidence(message_counts) | {"messages": listed},
    )


def _message_count(number: int) -> str:
    return "1 message is" if number == 1 else f"{number} messages are"


def _count_evidence(message_counts: QueueCounts) -> dict[str, Any]:
    return {"at": from_us(message_counts.at_us).isoformat(), "census": message_counts.as_json()}


def _finding(
    state: QueueAuditState, kind: QueueViolationKind, summary: str, evidence: Mapping[str, Any]
) -> Finding:
    state.found += 1
    return Finding(
        key=state.key, ordinal=state.found, kind=kind, sentence=summary, evidence=evidence
    )


# One rule per event type.


def _on_other(
    _state: QueueAuditState, _event: StoreEvent, _counts: QueueCheckCounts
) -> Iterator[_Violation]:
    return iter(())


def _on_arrived(
    state: QueueAuditState, event: StoreEvent, _counts: QueueCheckCounts
) -> Iterator[_Violation]:
    """Discard any earlier audit state of the messages that enter the queue.

    An arriving message therefore counts as new, even if it has the id of an acked message.
    """
    for id_ in message_ids_of(event):
        state.messages.pop(id_, None)
    return iter(())


def _on_reserved(
    state: QueueAuditState, event: StoreEvent, counts: QueueCheckCounts
) -> Iterator[_Violation]:
    ids, until_us = message_ids_of(event), int(event.data["until"])
    attempts = event.data["attempts"]
    reserved_by, at_us = str(event.data.get("op", "")), event.at_us
    counts.taken += len(ids)
    for id_, attempt in zip(ids, attempts, strict=True):
        previous = state.messages.get(id_)
        current = MessageAuditState(
            acked=False, attempt=int(attempt), taker=reserved_by, until_us=until_us, at_us=at_us
        )
        if previous is not None and previous.acked:
            yield _after_ack(id_, previous, event, f"delivered again (attempt {attempt})")
        elif previous is not None and previous.taker != reserved_by:
            yield (
                QueueViolationKind.DELIVERED_TWICE,
                (
                    f"message {id_} was delivered at {_event_time(event)} while another consumer "
                    "held it"
                ),
                {"message": id_, "had": asdict(previous), "taken": asdict(current)},
            )
        state.messages[id_] = current


def _on_extended(
    state: QueueAuditState, event: StoreEvent, _counts: QueueCheckCounts
) -> Iterator[_Violation]:
    for id_ in message_ids_of(event):
        previous = state.messages.get(id_)
        if previous is not None and previous.acked:
            yield _after_ack(id_, previous, event, "extended")


def _on_acked(
    state: QueueAuditState, event: StoreEvent, counts: QueueCheckCounts
) -> Iterator[_Violation]:
    ids = message_ids_of(event)
    counts.acked += len(ids)
    for id_ in ids:
        previous = state.messages.get(id_)
        if previous is not None and previous.acked:
            yield (
                QueueViolationKind.ACKED_TWICE,
                (
                    f"message {id_} was acked at {_ack_time(previous)} and again "
                    f"at {_event_time(event)}"
                ),
                {"message": id_, "acked": asdict(previous)},
            )
        attempt = 0 if previous is None else previous.attempt
        reserved_by = "" if previous is None else previous.taker
        state.messages[id_] = MessageAuditState(
            acked=True, attempt=attempt, taker=reserved_by, at_us=event.at_us
        )


def _on_left(
    state: QueueAuditState, event: StoreEvent, _counts: QueueCheckCounts
) -> Iterator[_Violation]:
    """Check an event in which messages stop being in flight, or leave the queue, without an ack.

    Yield a violation for each message that was already acked. Discard the audit state of the
    others.
    """
    for id_ in message_ids_of(event):
        previous = state.messages.get(id_)
        if previous is not None and previous.acked:
            yield _after_ack(id_, previous, event, event.kind.removeprefix("message."))
        else:
            state.messages.pop(id_, None)


def _on_stale_receipt(
    _state: QueueAuditState, event: StoreEvent, counts: QueueCheckCounts
) -> Iterator[_Violation]:
    counts.refused += len(message_ids_of(event))
    return iter(())


def _after_ack(id_: str, previous: MessageAuditState, event: StoreEvent, what: str) -> _Violation:
    return (
        QueueViolationKind.AFTER_ACK,
        (
            f"message {id_} was {what} at {_event_time(event)} although it was acked "
            f"at {_ack_time(previous)}"
        ),
        {"message": id_, "acked": asdict(previous), "event": event.kind},
    )


def _event_time(event: StoreEvent) -> str:
    return f"{event.at:%H:%M:%S.%f}"


def _ack_time(current: MessageAuditState) -> str:
    return f"{from_us(current.at_us):%H:%M:%S.%f}"


_RULES: dict[
    str, Callable[[QueueAuditState, StoreEvent, QueueCheckCounts], Iterator[_Violation]]
] = {
    "message.published": _on_arrived,
    "message.buried": _on_arrived,
    "message.arrived": _on_arrived,
    "message.redriven": _on_arrived,
    "message.taken": _on_reserved,
    "message.extended": _on_extended,
    "message.acked": _on_acked,
    "message.retried": _on_left,
    "message.released": _on_left,
    "message.lapsed": _on_left,
    "message.died": _on_left,
    "message.expired": _on_left,
    "message.purged": _on_left,
    "message.moved": _on_left,
    "message.refused": _on_stale_receipt,
}
