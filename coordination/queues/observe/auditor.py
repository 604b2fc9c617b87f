"""The queue auditor checks that no message is lost, or delivered after its ack.

It counts each queue's messages, checks each event once, and saves the result as a `Verdict` row.
Any number of auditors may run: a pass is saved in one transaction that first advances their shared
position in the event feed, so only one auditor saves each batch.

The verdict is HOLDS (the guarantee is met) only if there is evidence for it. It is UNPROVEN if a
store cannot be read or counted, if events were lost, if no message was ever published, or if the
verdict is too old.
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from dataclasses import asdict, dataclass, field
from typing import Any, Final

from coordination import failpoints
from coordination.exceptions import CoordinationError
from coordination.kernel.events import StoreEvent
from coordination.kernel.violations import Finding
from coordination.observing.guarantee_checks.violations import violation_from_finding
from coordination.queues.core.events import queue_key, queue_key_of_event
from coordination.queues.core.message_counts import QueueCounts
from coordination.queues.observe import checker, verdict
from coordination.queues.observe.audit_repository import (
    QueueAuditPosition,
    QueueAuditRepository,
    QueueAuditResult,
)
from coordination.queues.observe.checker import QueueAuditState, QueueCheckCounts
from coordination.queues.observe.poll_schedule import PollSchedule
from coordination.queues.observe.projection import message_ids_of
from coordination.queues.observe.verdict import QueueAuditCoverage
from coordination.queues.stores.protocol import IDS_MAX, MessageCounter
from coordination.runtime import clock

QUEUES_MAX: Final = 50
"""The maximum number of queues per store whose messages are counted in one audit pass."""
FINDINGS_MAX: Final = 50
"""The maximum number of violations saved per pass: a corrupt store can produce thousands."""
IDENTIFY_WITHIN_S: Final = 5.0
"""How long to keep trying to find the ids of lost messages after a count shows a loss.

The ids come from the `MessageRecord` rows, which may lag behind the store.
"""
EVENTS_OVERDUE_S: Final = 15.0
"""The seconds after which events count as lost if a store reports them but they never arrive."""


@dataclass
class _StoreCountProgress:
    """One auditor's progress in counting the messages in each queue of one store."""

    counter: MessageCounter
    schedule: PollSchedule = field(default_factory=PollSchedule)
    pending: set[str] = field(default_factory=set)
    counted: dict[str, bool] = field(default_factory=dict)
    """The names of the queues whose messages were counted so far.

    The value is False if the queue was too large to count message by message (`QueueCounts.exact`).
    """
    error: str = ""


@dataclass
class _QueueAuditPass:
    """The statistics and violations collected in one audit pass (one `QueueAuditor.step` call)."""

    counts: QueueCheckCounts = field(default_factory=QueueCheckCounts)
    findings: list[Finding] = field(default_factory=list)
    gaps: set[str] = field(default_factory=set)
    """The keys ("<store> <queue>") of the queues for which events were found to be missing."""


class QueueAuditor:
    """Checks that no queue message is lost, or delivered after its ack.

    One auditor covers the queues whose events are stored in the database `using`.
    """

    def __init__(
        self,
        using: str,
        *,
        counters: Sequence[MessageCounter],
        imported: Sequence[str],
        uncounted: Sequence[str] = (),
        unmonitored: Sequence[str] = (),
    ) -> None:
        """Create an auditor.

        Args:
            using: the database alias that holds the events and the audit state.
            counters: a `MessageCounter` for each store that can count its messages atomically.
            imported: aliases of the stores whose events the importer copies to the database.
            uncounted: aliases of the stores that cannot count their messages atomically. The
                audit's result excludes them.
            unmonitored: aliases of the stores whose events are not read. Only their message
                counts are checked.
        """
        self._repository = QueueAuditRepository(using)
        self._stores = [_StoreCountProgress(counter) for counter in counters]
        self._imported, self._uncounted, self._unmonitored = imported, uncounted, unmonitored
        self._since: dict[str, tuple[int, float]] = {}
        """When the auditor first saw each mismatch, such as a number of missing events or messages.

        Maps the mismatch's name to (its value, the time first seen). A recent mismatch may only
        mean that events are arriving late.
        """

    def step(self) -> int:
        """Audit the next batch of events, and count the messages of queues due for a recount.

        Return how far the position in the event feed advanced, or 0 if the auditor has caught up.
        Raises CursorMoved if another auditor saved this batch first, and the errors of
        `database.run`.
        """
        position = self._repository.position()
        until, events = self._repository.events(position)
        messages = sorted(
            {(queue_key_of_event(e.name), id_) for e in events for id_ in message_ids_of(e)}
        )
        due = {
            queue_key(store.counter.alias, name): (store, name)
            for store in self._stores
            for name in self._due(store)
        }
        # Load the state before counting, so that no count is older than the saved state.
        states = self._repository.load_states(
            due.keys() | {queue_key_of_event(e.name) for e in events}
        )
        self._repository.load_message_states(states, messages)
        published = position.published - sum(
            queue_state.published for queue_state in states.values()
        )
        audit = _check_events(states, events)
        caught_up = (
            until == position.feed
            and position.oldest_unsequenced is None
            and self._all_imported(position)
        )
        for key, (store, name) in due.items():
            self._count(store, name, states[key], audit, caught_up=caught_up)
        published += sum(queue_state.published for queue_state in states.values())
        coverage = self._coverage(position, until, events, published=published)
        result = self._result(position, until, coverage, audit)
        failpoints.hit("queue-audit.commit.before")
        self._repository.save(position, states, messages, result)
        return until - position.after if until < position.feed else 0

    def _all_imported(self, position: QueueAuditPosition) -> bool:
        """Return whether the event importer is up to date with the queue stores that it reads.

        For each store, the importer must have run recently and have no events left to copy to the
        database.
        """
        read = [position.stores.get(alias, (1, 0.0)) for alias in self._imported]
        return all(left == 0 and age_s < verdict.IMPORT_AGE_MAX_S for left, age_s in read)

    # Counting.

    def _due(self, store: _StoreCountProgress) -> list[str]:
        """Return the names of a store's queues whose messages are due to be counted again."""
        try:
            names = store.counter.names()
        except CoordinationError as error:
            store.error = f"queues of {store.counter.alias} cannot be counted: {error}"
            return []
        store.error = ""
        store.pending = set(names) - store.counted.keys()
        store.counted = {name: store.counted[name] for name in names if name in store.counted}
        return store.schedule.due(names, clock.monotonic(), limit=QUEUES_MAX)

    def _count(
        self,
        store: _StoreCountProgress,
        name: str,
        queue_state: QueueAuditState,
        audit: _QueueAuditPass,
        *,
        caught_up: bool,
    ) -> None:
        """Count a queue's messages, and check the count against the queue's totals.

        The count must equal the number of messages that ever entered the queue minus the number
        that left it. Violations are added to `audit`.
        """
        if store.error:
            return
        started = clock.monotonic()
        try:
            message_counts = store.counter.count(name)
            if checker.was_rolled_back(queue_state, message_counts) or self._events_overdue(
                queue_state, message_counts, caught_up
            ):
                audit.gaps.add(queue_state.key)
                checker.discard_messages(queue_state)
                queue_state.version = message_counts.version
            missing_ids = self._missing_ids(store, queue_state, message_counts)
        except CoordinationError as error:
            store.error = f"queues of {store.counter.alias} cannot be counted: {error}"
            return
        now = clock.monotonic()
        store.schedule.record_poll(
            name, now, took_s=now - started, snapshot=(message_counts.totals, message_counts.held)
        )
        store.counted[name] = message_counts.exact
        store.pending.discard(name)
        if missing_ids is not None:
            audit.findings += checker.check_counts(queue_state, message_counts, missing_ids)

    def _events_overdue(
        self, queue_state: QueueAuditState, message_counts: QueueCounts, caught_up: bool
    ) -> bool:
        """Return whether some of the queue's events must be considered lost.

        Events count as lost if the auditor has nothing left to read (`caught_up`), and yet for
        `EVENTS_OVERDUE_S` seconds the store has reported more events than the auditor has checked.
        """
        return bool(
            caught_up
            and message_counts.version > queue_state.version
            and self._has_persisted(
                f"unseen {queue_state.key}", queue_state.version, EVENTS_OVERDUE_S
            )
        )

    def _missing_ids(
        self, store: _StoreCountProgress, queue_state: QueueAuditState, message_counts: QueueCounts
    ) -> list[str] | None:
        """Identify the messages that a queue has lost, by comparing it with `MessageRecord` rows.

        Return their ids. Return an empty list if there is no new loss or the messages cannot be
        identified, and None if the rows may still be catching up and the caller should try again
        later.
        """
        if (
            not message_counts.exact
            or message_counts.missing == queue_state.missing
            or message_counts.missing <= 0
        ):
            return []
        if (
            message_counts.missing > IDS_MAX
            or (ids := store.counter.ids(message_counts.queue)) is None
        ):
            return []
        absent = sorted(self._repository.message_ids(queue_state.key, limit=IDS_MAX) - ids)
        if len(absent) == message_counts.missing:
            return absent
        # The read model may not yet show a very recent ack or publication.
        late = self._has_persisted(
            f"named {queue_state.key}", message_counts.missing, IDENTIFY_WITHIN_S
        )
        return [] if late else None

    def _has_persisted(self, what: str, state: int, seconds: float) -> bool:
        """Return whether a mismatch that the audit found has stayed unchanged for `seconds`.

        `what` names the mismatch, and `state` is its current value. A short-lived mismatch may only
        mean that events are arriving late.
        """
        now = clock.monotonic()
        known, since = self._since.get(what, (None, now))
        if known != state:
            self._since[what] = state, now
            return False
        return now - since >= seconds

    # The verdict.

    def _coverage(
        self,
        position: QueueAuditPosition,
        until: int,
        events: Sequence[StoreEvent],
        *,
        published: int,
    ) -> QueueAuditCoverage:
        failed = {store.counter.alias: store.error for store in self._stores if store.error}
        return QueueAuditCoverage(
            now=position.now,
            unreadable=verdict.unreadable_stores(self._imported, position.stores, failed),
            oldest_unsequenced=position.oldest_unsequenced,
            unimported=sum(left for left, _ in position.stores.values()),
            latest=events[-1].at if events else None,
            lag=position.feed - until,
            pending=sum(len(store.pending) for store in self._stores),
            too_large=[
                queue_key(store.counter.alias, name)
                for store in self._stores
                for name, exact in store.counted.items()
                if not exact
            ],
            published=published,
        )

    def _result(
        self,
        position: QueueAuditPosition,
        until: int,
        coverage: QueueAuditCoverage,
        audit: _QueueAuditPass,
    ) -> QueueAuditResult:
        evidence = self._evidence(position, coverage, audit)
        state, reason = verdict.state_of(coverage, evidence)
        return QueueAuditResult(
            until=until,
            state=state,
            reason=reason,
            checked=coverage.published,
            since=coverage.now if coverage.published else None,
            evidence=evidence,
            violations=[violation_from_finding(store) for store in audit.findings[:FINDINGS_MAX]],
            gaps=sorted(audit.gaps),
        )

    def _evidence(
        self, position: QueueAuditPosition, coverage: QueueAuditCoverage, audit: _QueueAuditPass
    ) -> dict[str, Any]:
        """Return the statistics to save as the verdict's evidence, updated with this audit pass.

        The pass's counts are added to the evidence saved so far. The keys are stored in the
        database, so do not rename them.
        """
        known = position.evidence
        has_gap = audit.gaps or position.dropped != known.get("dropped", 0)
        left_out = max(0, len(audit.findings) - FINDINGS_MAX)
        counts = asdict(audit.counts) | {"gaps": len(audit.gaps)}
        return {
            **{name: known.get(name, 0) + number for name, number in counts.items()},
            "findings_left_out": known.get("findings_left_out", 0) + left_out,
            "last_gap_at": coverage.now.isoformat() if has_gap else known.get("last_gap_at"),
            "dropped": position.dropped,
            "queues": sum(len(store.counted) for store in self._stores),
            "behind": coverage.lag,
            "unimported": coverage.unimported,
            "too_many": list(coverage.too_large),
            "uncounted": list(self._uncounted),
            "unseen": list(self._unmonitored),
            "stores": dict(coverage.unreadable),
        }


def _check_events(
    states: Mapping[str, QueueAuditState], events: Sequence[StoreEvent]
) -> _QueueAuditPass:
    audit = _QueueAuditPass()
    for event in events:
        queue_state = states[queue_key_of_event(event.name)]
        generation = queue_state.generation
        audit.findings += checker.check_event(queue_state, event, audit.counts)
        if queue_state.generation != generation:
            audit.gaps.add(queue_state.key)
    return audit
