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
from datetime import datetime
from functools import cached_property, partial
from typing import Any, Final

from coordination import failpoints
from coordination.base.observer.guarantee_checks.comparisons import as_repeated, resume_comparisons
from coordination.base.observer.guarantee_checks.slow_passes import slow_pass_evidence
from coordination.base.observer.guarantee_checks.verdicts import is_settled
from coordination.base.observer.guarantee_checks.violations import violation_from_finding
from coordination.base.observer.idle.rest import Rest
from coordination.base.observer.losses.monitor import has_moved
from coordination.base.observer.losses.reports import Loss, LossKind
from coordination.exceptions import CoordinationError
from coordination.kernel.events import StoreEvent
from coordination.kernel.timestamps import from_us
from coordination.kernel.violations import Finding
from coordination.queues.core.events import OBJECT, queue_key, queue_key_of_event
from coordination.queues.core.message_counts import QueueCounts
from coordination.queues.observe import checker, verdict
from coordination.queues.observe.audit_repository import (
    VERDICT,
    QueueAuditPosition,
    QueueAuditRepository,
    QueueAuditResult,
)
from coordination.queues.observe.checker import QueueAuditState, QueueCheckCounts
from coordination.queues.observe.continuity import Shortfall
from coordination.queues.observe.count_progress import CountProgress
from coordination.queues.observe.poll_schedule import IDLE_S
from coordination.queues.observe.projection import message_ids_of
from coordination.queues.observe.verdict import QueueAuditCoverage
from coordination.queues.stores.protocol import IDS_MAX, DepthReader, MessageCounter
from coordination.runtime import clock

QUEUES_MAX: Final = 500
"""The maximum number of queues per store whose messages are counted in one audit pass."""
BATCH_SIZE: Final = 10
"""The number of queues that are counted before the time budget is checked again."""
FINDINGS_MAX: Final = 50
"""The maximum number of violations saved per pass: a corrupt store can produce thousands."""
IDENTIFY_WITHIN_S: Final = 5.0
"""How long to keep trying to find the ids of lost messages after a count shows a loss.

The ids come from the `MessageRecord` rows, which may lag behind the store.
"""
EVENTS_OVERDUE_S: Final = 15.0
"""The seconds after which events count as lost if a store reports them but they never arrive."""


@dataclass
class _QueueAuditPass:
    """The statistics and violations collected in one audit pass (one `QueueAuditor.step` call)."""

    counts: QueueCheckCounts = field(default_factory=QueueCheckCounts)
    findings: list[Finding] = field(default_factory=list)
    gaps: set[str] = field(default_factory=set)
    """The keys ("<store> <queue>") of the queues for which events were found to be missing."""
    losses: list[Loss] = field(default_factory=list)

    def add_loss(self, key: str, kind: LossKind, shortfall: Shortfall) -> None:
        """Record that the queue `key` has lost messages or changes."""
        self.losses.append(
            Loss(
                store=key.partition(" ")[0],
                kind=kind,
                since=from_us(shortfall.since_us) if shortfall.since_us else None,
                lost={"messages": shortfall.messages},
                unproven=(VERDICT,),
                names=((OBJECT, key),),
                key=f"{OBJECT} {key} {shortfall.since_us}",
            )
        )


class QueueAuditor:
    """Checks that no queue message is lost, or delivered after its ack.

    One auditor covers the queues whose events are stored in the database `using`.
    """

    def __init__(
        self,
        using: str,
        *,
        counters: Sequence[MessageCounter | DepthReader],
        imported: Sequence[str],
        unmonitored: Sequence[str] = (),
    ) -> None:
        """Create an auditor.

        Args:
            using: the database alias that holds the events and the audit state.
            counters: for each store, the object that counts its messages.
            imported: aliases of the stores whose events the importer copies to the database.
            unmonitored: aliases of the stores whose events are not read. Only their message
                counts are checked.
        """
        self._using, self._repository = using, QueueAuditRepository(using)
        self._counters, self._imported, self._unmonitored = counters, imported, unmonitored
        self._saved_until: int | None = None
        self._settled: QueueAuditResult | None = None
        self._since: dict[str, tuple[int, float]] = {}
        """When the auditor first saw each mismatch, such as a number of missing events or messages.

        Maps the mismatch's name to (its value, the time first seen). A recent mismatch may only
        mean that events are arriving late.
        """

    @cached_property
    def _stores(self) -> list[CountProgress]:
        return [self._resume(counter) for counter in self._counters]

    def _resume(self, counter: MessageCounter | DepthReader) -> CountProgress:
        alias = counter.alias
        used = self._repository.used_queues(alias)
        store = CountProgress(counter, used, has_events=alias not in self._unmonitored)
        store.schedule.resume(self._repository.unchanged_for(alias), clock.monotonic())
        return store

    def step(self) -> int:
        """Audit the next batch of events, and count the messages of queues due for a recount.

        Return how far the position in the event feed advanced, or 0 if the auditor has caught up.
        Raises CursorMoved if another auditor saved this batch first, and the errors of
        `database.run`.
        """
        position = self._repository.position()
        if self._saved_until != position.after:  # The last pass failed, or was another auditor's.
            for store in self._stores:
                store.baselines.clear()
                store.count_all_soon()
        self._saved_until = None
        until, events = self._repository.events(position)
        messages = sorted(
            {(queue_key_of_event(e.name), id_) for e in events for id_ in message_ids_of(e)}
        )
        active = {queue_key_of_event(e.name) for e in events}
        due = [self._due(store, active, position.now) for store in self._stores]
        # Load the state before counting, so that no count is older than the saved state.
        states = self._repository.load_states(active.union(*due))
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
        for store, keys in zip(self._stores, due, strict=True):
            queues = [states[key] for key in keys]
            self._count_queues(store, queues, audit, position.now, caught_up=caught_up)
            store.note_rare_queues()
            if audit.findings or audit.losses:  # Their cause may have damaged other queues too.
                store.count_all_soon()
        published += sum(queue_state.published for queue_state in states.values())
        coverage = self._coverage(position, until, events, published=published)
        result = self._result(position, until, coverage, audit)
        failpoints.hit("queue-audit.commit.before")
        self._repository.save(position, states, messages, result)
        self._saved_until = until
        may_rest = is_settled(result.state, result.evidence, result.comparisons, position.now)
        self._settled = result if may_rest and caught_up else None
        return until - position.after if until < position.feed else 0

    def rest(self) -> Rest | None:
        """Rest if all queues are idle. Small ones are recounted without a pass."""
        now, stores = clock.monotonic(), self._stores
        if self._settled is None or not all(store.schedule.is_idle(now) for store in stores):
            return None
        if not all(store.can_recheck() for store in stores):
            return Rest(seconds=min(each.schedule.due_in(now) for each in stores), verdict=VERDICT)
        return Rest(
            is_unchanged=lambda at: all(store.is_unchanged(at) for store in stores),
            recheck_s=IDLE_S,
            verdict=VERDICT,
            evidence_at=partial(as_repeated, self._settled.comparisons),
        )

    def _all_imported(self, position: QueueAuditPosition) -> bool:
        """Return whether the event importer is up to date with the queue stores that it reads.

        For each store, the importer must have run recently and have no events left to copy to the
        database.
        """
        read = [position.stores.get(alias, (1, 0.0)) for alias in self._imported]
        return all(left == 0 and age_s < verdict.IMPORT_AGE_MAX_S for left, age_s in read)

    # Counting.

    def _due(self, store: CountProgress, active: set[str], now: datetime) -> list[str]:
        """Return the keys of a store's queues to count now. The `active` ones have new events."""
        prefix = queue_key(store.counter.alias, "")
        names = {key.removeprefix(prefix) for key in active if key.startswith(prefix)}
        store.used |= names
        store.schedule.note_changes(names, clock.monotonic())
        for name in names:  # A store that went back to this count must not look unchanged.
            store.baselines.pop(name, None)
        return [prefix + name for name in store.due(now, limit=QUEUES_MAX)]

    def _count_queues(
        self,
        store: CountProgress,
        queues: Sequence[QueueAuditState],
        audit: _QueueAuditPass,
        now: datetime,
        *,
        caught_up: bool,
    ) -> None:
        """Compare `queues` with their store, until it fails or its time budget is spent."""
        states = {queue_state.key.partition(" ")[2]: queue_state for queue_state in queues}
        try:
            short = store.count_short(list(states))
        except CoordinationError as error:
            store.fail(error)
            return
        reads = 0
        for name, queue_state in states.items():
            started = clock.monotonic()
            if name not in short:
                if reads and reads % BATCH_SIZE == 0 and not store.budget.allows(started):
                    continue
                reads += 1
            try:
                if isinstance(store.counter, DepthReader):
                    snapshot = _check_depth(store.counter, name, queue_state, audit)
                    store.record_depth(name, snapshot, now, cost_s=store.charge(started))
                elif counts := short.get(name) or store.count_if_needed(name, now):
                    self._check_count(store.counter, counts, queue_state, audit, caught_up)
                    cost_s = 0.0 if name in short else store.charge(started)
                    store.record_count(counts, queue_state, now, cost_s=cost_s)
            except CoordinationError as error:
                store.fail(error)
                store.schedule.postpone(name, started)
                return
            is_used = queue_state.came or queue_state.depth.arrived
            (store.used.add if is_used else store.used.discard)(name)

    def _check_count(
        self,
        counter: MessageCounter,
        counts: QueueCounts,
        queue_state: QueueAuditState,
        audit: _QueueAuditPass,
        caught_up: bool,
    ) -> None:
        """Check a count of a queue's messages, and add any violation or loss to `audit`.

        The count must equal the number of messages that ever entered the queue minus the number
        that left it, and neither number may fall.
        """
        totals = queue_state.totals
        missing_ids = self._missing_ids(counter, queue_state, counts)
        if missing_ids is None:
            return
        totals.went_back |= checker.was_rolled_back(queue_state, counts)
        if counts.exact and (deleted := counts.missing - max(0, queue_state.missing)) > 0:
            audit.add_loss(queue_state.key, LossKind.DELETED, Shortfall(deleted, totals.counted_us))
        shortfall = totals.compare(counts, caught_up=caught_up)
        # Moving a store to another server loses nothing, unless messages stay behind.
        if shortfall and (
            shortfall.messages
            or not has_moved(self._using, counter.alias, since_us=shortfall.since_us)
        ):
            kind = LossKind.WENT_BACK if counts.total_in else LossKind.DELETED
            audit.add_loss(queue_state.key, kind, shortfall)
        if shortfall or self._events_overdue(queue_state, counts, caught_up):
            audit.gaps.add(queue_state.key)
            checker.discard_messages(queue_state)
            queue_state.version = counts.version
            totals.restart(counts)
        audit.findings += checker.check_counts(queue_state, counts, missing_ids)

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
        self, counter: MessageCounter, queue_state: QueueAuditState, message_counts: QueueCounts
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
        if message_counts.missing > IDS_MAX or (ids := counter.ids(message_counts.queue)) is None:
            return []
        absent = sorted(self._repository.message_ids(queue_state.key, limit=IDS_MAX) - ids)
        if len(absent) == message_counts.missing:
            return absent
        # The read model may not yet show a very recent ack or publication.
        late = self._has_persisted(f"named {queue_state.key}", queue_state.found, IDENTIFY_WITHIN_S)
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
                for name in sorted(store.too_large)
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
        aliases = (each.alias for each in self._counters)
        saved = resume_comparisons(position.evidence, aliases, position.now)
        return QueueAuditResult(
            until=until,
            state=state,
            reason=reason,
            checked=coverage.published,
            since=coverage.now if coverage.published else None,
            evidence=evidence,
            violations=[violation_from_finding(store) for store in audit.findings[:FINDINGS_MAX]],
            losses=audit.losses,
            comparisons=[
                each.comparison(saved[each.counter.alias], position.now) for each in self._stores
            ],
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
            "uncounted": [each.alias for each in self._counters if isinstance(each, DepthReader)],
            "unseen": list(self._unmonitored),
            "stores": dict(coverage.unreadable),
            **slow_pass_evidence(filter(None, (store.slow_pass() for store in self._stores))),
        }


def _check_depth(
    reader: DepthReader, name: str, queue_state: QueueAuditState, audit: _QueueAuditPass
) -> object:
    """Add a loss to `audit` if a queue's depth has fallen without a cause.

    Return a value that changes while the queue needs frequent polls, or None if it was not read.
    """
    if (depth := reader.depth(name)) is None:
        return None
    known = queue_state.depth
    if shortfall := known.compare(depth):
        audit.add_loss(queue_state.key, LossKind.DELETED, shortfall)
    return depth.ready, depth.received, known.short_since_us and depth.at_us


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
