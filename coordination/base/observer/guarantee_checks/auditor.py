"""The base class of auditors, which check recorded events for violations of a guarantee.

An auditor checks each event once, and saves its conclusion as a `Verdict` row. The verdict is HOLDS
only if there is evidence for that. It is UNPROVEN if a store's events are not being imported, if
events were lost in the last minute, or after an hour without activity. It also expires when the
auditor stops, or cannot compare its state with the stores.

Any number of auditors may run. Each batch is one transaction that first advances a shared cursor
row by compare-and-set, so only one auditor commits it.
"""

from __future__ import annotations

from abc import ABC, abstractmethod
from collections import Counter
from collections.abc import Iterator, Mapping, Sequence
from dataclasses import dataclass, field
from datetime import datetime, timedelta
from typing import Any, ClassVar

from coordination import failpoints
from coordination.base.observer.cursors import FEED_CURSOR, move_cursor, run_if_cursor_unchanged
from coordination.base.observer.dropped_events import count_dropped
from coordination.base.observer.event_import.repository import UNIMPORTED_MAX
from coordination.base.observer.guarantee_checks.audit_pass import AuditPass
from coordination.base.observer.guarantee_checks.checker_state import CheckerState
from coordination.base.observer.guarantee_checks.comparisons import Comparison
from coordination.base.observer.guarantee_checks.queries import (
    CREATE_CURSOR,
    PERIOD_S,
    READ_EVIDENCE,
    READ_LATEST_DAMAGE,
    READ_POSITIONS,
    backlog_sql,
    flag_violated_records,
    import_status_query,
    is_within,
    oldest_unsequenced_query,
    parse_import_status,
)
from coordination.base.observer.guarantee_checks.store_comparer import StoreComparer, alias_of
from coordination.base.observer.guarantee_checks.verdicts import (
    GAP_REPORTED_FOR,
    is_settled,
    save_verdict,
)
from coordination.base.observer.guarantee_checks.violations import (
    ViolationRow,
    save_violations,
    violation_from_finding,
)
from coordination.base.observer.idle.rest import SAFETY_S, Rest, events_of
from coordination.base.observer.losses.reports import Loss, LossKind, record_loss
from coordination.base.observer.pipeline import LoopRole, ObserverLoop
from coordination.base.observer.storage.reading import read_events
from coordination.base.observer.verdict_state import VerdictState
from coordination.connections.django_db import database
from coordination.connections.django_db.database import Statement
from coordination.kernel.events import StoreEvent
from coordination.kernel.timestamps import from_us
from coordination.kernel.violations import Finding

PASS_EVENTS_MAX = 20_000
"""The most events of the feed, of any object type, that one audit pass covers."""
FINDINGS_MAX = 50
"""The most violations that one audit pass saves. A corrupt store can produce far more."""
LAG_MAX = timedelta(seconds=2 * PERIOD_S)
EVIDENCE_AGE_MAX = timedelta(hours=1)


@dataclass(frozen=True, slots=True, kw_only=True)
class AuditSpec:
    """The configuration of one auditor: which events it checks, and where it saves its results.

    The fields name the type of object to audit (such as "lock"), the table that lists those
    objects, and the rows in which the auditor saves its verdict and its progress.
    """

    object_type: str
    """The type of object to audit, such as "lock". It selects events by their `object` column."""
    verdict: str
    cursor: str
    records_table: str
    """The table with one row per audited object, such as `concord_lock_record`.

    If an object has an unacknowledged violation, the auditor writes the violation's description to
    the `disputed` column of the object's row.
    """
    before_flagging: Sequence[Statement] = ()
    """Statements that give each object with a violation a row in `records_table`."""
    failpoint: str
    """The name of the fault injection point that is hit before an audit pass commits."""
    checked_count: str
    """The key of `PassResult.counts` that is added to `Verdict.checked`, such as "grants"."""
    activity: str
    """The kind of activity that the auditor checks: "grant" or "change".

    The verdict is HOLDS only if such activity has happened recently. The time of the latest
    activity is `last_<activity>_us` in `PassResult.counts`, and `last_<activity>_at` in the
    verdict's evidence.
    """


@dataclass(slots=True, kw_only=True)
class PassResult[StateT: CheckerState]:
    """The results of one audit pass, which are saved in one transaction."""

    states: dict[str, StateT]
    counts: Mapping[str, int]
    """The counts of this pass, which are added to the running totals saved with the verdict.

    They must include `gaps`, which counts the places where events were lost.
    """
    findings: list[Finding]
    comparisons: Sequence[Comparison] = ()
    evidence: dict[str, Any] = field(default_factory=dict)
    """Extra entries for the statistics that are saved with the verdict (`Verdict.evidence`).

    Unlike `counts`, they replace the previous values instead of being added to them.
    """


class HistoryAuditor[StateT: CheckerState](ABC):
    """Base class of the auditors that check recorded events for violations of a guarantee.

    A subclass handles one object type, such as locks, and implements `check`.
    """

    spec: ClassVar[AuditSpec]
    extra_wakes_on: ClassVar[tuple[str, ...]] = ()
    """Cheap SQL values that change when the results of `extra_statements` do."""
    extra_statements: ClassVar[Sequence[Statement]] = ()
    """Additional SQL queries that a subclass needs before each batch of events is checked. They are
    sent with the batch's first queries, and their results are in `AuditPass.extra_results`.
    """

    def __init__(
        self, using: str, *, stores: Sequence[str], comparer: StoreComparer[StateT, Any]
    ) -> None:
        """Set up an auditor for the events in the database `using`.

        `stores` are the aliases of the stores whose events must first be imported into that
        database. While the import from one of them is not running, the verdict is UNPROVEN.
        """
        self.using, self._stores = using, stores
        self.comparer, self.state_table = comparer, comparer.state_table
        self._rest: Rest | None = None

    def make_loop(self) -> ObserverLoop:
        """Return the loop that runs this auditor."""
        kind = self.spec.object_type
        return ObserverLoop(
            f"{kind} auditor",
            LoopRole.AUDITOR,
            self.step,
            rest=lambda: self._rest,
            wakes_on=(events_of(kind), backlog_sql(kind), *self.extra_wakes_on),
        )

    @abstractmethod
    def check(
        self, audit_pass: AuditPass, events: Sequence[StoreEvent], states: dict[str, StateT]
    ) -> PassResult[StateT]:
        """Check a batch of events in order for violations of the guarantee. A subclass implements
        this.

        `states` has the checker's state for each object (such as a lock) that the events concern.
        Pass each checked event to `comparer.follow`.
        """

    def record_key(self, key: str) -> str:
        """Return the key of the record that shows the object whose state has `key`."""
        return key

    def violation_row(self, finding: Finding) -> ViolationRow:
        """Convert a violation that the checker found to a row for the `concord_violation` table."""
        return violation_from_finding(finding)

    def step(self) -> int:
        """Check the next batch of events for violations, and save the verdict.

        Return how many sequence numbers the batch covered, or 0 if the auditor has caught up.
        Raises CursorMoved if another auditor committed first, and the errors of `database.run`.
        """
        audit_pass = self._begin_pass()
        events = read_events(self.using, audit_pass.after, audit_pass.until, self.spec.object_type)
        states = self.state_table.load(self.using, {event.name for event in events})
        self.comparer.begin(audit_pass)
        result = self.check(audit_pass, events, states)
        result.findings += self.comparer.confirm(audit_pass, result.states)
        result.comparisons = self.comparer.compare(audit_pass, result.states)
        result.evidence |= self.comparer.evidence()
        failpoints.hit(self.spec.failpoint)
        self._save(audit_pass, result, last_event_at=events[-1].at if events else None)
        flag = flag_violated_records(self.spec.records_table, self.spec.verdict)
        database.run(self.using, *self.spec.before_flagging, flag)
        self.comparer.after_save(audit_pass)
        return audit_pass.until - audit_pass.after if audit_pass.until < audit_pass.feed_seq else 0

    def _begin_pass(self) -> AuditPass:
        spec = self.spec
        cursor, verdict, imports, unsequenced, dropped, damage, *extra_results = database.run(
            self.using,
            Statement(READ_POSITIONS, (FEED_CURSOR, spec.cursor)),
            Statement(READ_EVIDENCE, (spec.verdict,)),
            import_status_query(spec.object_type),
            oldest_unsequenced_query(spec.object_type),
            count_dropped(spec.object_type),
            Statement(READ_LATEST_DAMAGE, (spec.verdict, spec.verdict)),
            *self.extra_statements,
        )
        if not cursor.rows:
            database.run(self.using, Statement(CREATE_CURSOR, (spec.cursor,)))
            return self._begin_pass()
        after, feed_seq, now = cursor.rows[0]
        checked, evidence = verdict.rows[0] if verdict.rows else (0, {})
        return AuditPass(
            after=after,
            until=max(after, min(after + PASS_EVENTS_MAX, feed_seq)),
            feed_seq=feed_seq,
            now=now,
            checked=checked,
            evidence=database.load_json(evidence),
            imported=self._stores,
            imports=parse_import_status(imports, spec.object_type, self._stores),
            oldest_unsequenced_at=unsequenced.rows[0][0] if unsequenced.rows else None,
            dropped=dropped.rows[0][0],
            damage_at_s=damage.rows[0][0],
            extra_results=extra_results,
        )

    def _save(
        self, audit_pass: AuditPass, result: PassResult[StateT], *, last_event_at: datetime | None
    ) -> None:
        spec, counts = self.spec, dict(result.counts)
        active_us = counts.pop(f"last_{spec.activity}_us")
        active_at = from_us(active_us) if active_us else None
        evidence = _evidence(spec, audit_pass, counts, len(result.findings), active_at)
        evidence |= result.evidence
        is_behind = self.comparer.is_behind(audit_pass.now)
        state, reason = _verdict(spec, audit_pass, evidence, last_event_at, is_behind=is_behind)
        self._rest = None
        if is_settled(state, evidence, result.comparisons, audit_pass.now):
            rest = Rest(seconds=_valid_for_s(spec, evidence, audit_pass.now), verdict=spec.verdict)
            self._rest = self.comparer.limit_rest(rest, audit_pass, result.comparisons)
        verdict = save_verdict(
            spec.verdict,
            state,
            reason,
            comparisons=result.comparisons,
            now=audit_pass.now,
            checked=audit_pass.checked + counts[spec.checked_count],
            since=active_at,
            evidence=evidence,
        )
        violations = [self.violation_row(finding) for finding in result.findings[:FINDINGS_MAX]]
        run_if_cursor_unchanged(
            self.using,
            move_cursor(spec.cursor, before=audit_pass.after, after=audit_pass.until),
            self.state_table.save(result.states),
            *save_violations(spec.verdict, violations),
            *map(record_loss, self._losses(audit_pass, result.states)),
            verdict,
        )

    def _losses(self, audit_pass: AuditPass, states: Mapping[str, StateT]) -> Iterator[Loss]:
        """Yield one loss for each store in which this pass found that objects have gone back."""
        damaged = [each for each in states.values() if each.lost]
        for alias in {alias_of(each.key) for each in damaged}:
            own = [each for each in damaged if alias_of(each.key) == alias]
            yield Loss(
                alias,
                LossKind.DELETED,
                since=self.comparer.intact_at(audit_pass, [each.key for each in own]),
                lost=sum((Counter(each.lost) for each in own), Counter[str]()),
                unproven=(self.spec.verdict,),
                names=list({(self.spec.object_type, self.record_key(each.key)) for each in own}),
                key=f"{self.spec.verdict} {audit_pass.now.isoformat()}",
            )


def _evidence(
    spec: AuditSpec,
    audit_pass: AuditPass,
    counts: Mapping[str, int],
    findings: int,
    active_at: datetime | None,
) -> dict[str, Any]:
    """Return the statistics to save with the verdict (its evidence), updated with this batch.

    They are the running totals, the backlog, the time of the last activity, and the time at which
    lost events were last detected.
    """
    previous, last_activity = audit_pass.evidence, f"last_{spec.activity}_at"
    has_dropped = audit_pass.dropped != previous.get("dropped", 0)
    has_gap = counts["gaps"] or audit_pass.imports.lost or has_dropped
    return {
        **{name: previous.get(name, 0) + count for name, count in counts.items()},
        "findings_left_out": previous.get("findings_left_out", 0) + max(0, findings - FINDINGS_MAX),
        last_activity: previous.get(last_activity) if active_at is None else active_at.isoformat(),
        "last_gap_at": audit_pass.now.isoformat() if has_gap else previous.get("last_gap_at"),
        "dropped": audit_pass.dropped,
        "damage_at_s": audit_pass.damage_at_s,
        "behind": audit_pass.feed_seq - audit_pass.until,
        "unimported": audit_pass.imports.remaining,
        "stores": dict(audit_pass.imports.problems),
    }


def _valid_for_s(spec: AuditSpec, evidence: Mapping[str, Any], now: datetime) -> float:
    """Return the longest rest that ends before the last activity is too old to support HOLDS."""
    if not is_within(last := evidence[f"last_{spec.activity}_at"], EVIDENCE_AGE_MAX, now):
        return SAFETY_S
    return min(SAFETY_S, (datetime.fromisoformat(last) + EVIDENCE_AGE_MAX - now).total_seconds())


def _verdict(
    spec: AuditSpec,
    audit_pass: AuditPass,
    evidence: Mapping[str, Any],
    last_event_at: datetime | None,
    *,
    is_behind: bool,
) -> tuple[VerdictState, str]:
    """Decide whether the audit is complete enough to report that the guarantee holds.

    Return HOLDS, or CHECKING or UNPROVEN with a reason. `save_verdict` has the last word.
    """
    now, imports, oldest = audit_pass.now, audit_pass.imports, audit_pass.oldest_unsequenced_at
    if imports.problems:
        return VerdictState.UNPROVEN, "; ".join(sorted(imports.problems.values()))
    observer_lags = oldest is not None and now - oldest > LAG_MAX
    auditor_lags = (
        last_event_at is not None
        and now - last_event_at > LAG_MAX
        and audit_pass.until < audit_pass.feed_seq
    )
    if is_behind or observer_lags or auditor_lags or imports.remaining > UNIMPORTED_MAX:
        return VerdictState.CHECKING, f"some {spec.object_type} events have not been checked yet"
    if is_within(evidence["last_gap_at"], GAP_REPORTED_FOR, now):
        return VerdictState.UNPROVEN, f"events were lost until {evidence['last_gap_at']}"
    activity, last = f"{spec.object_type} {spec.activity}", evidence[f"last_{spec.activity}_at"]
    if last is None:
        return VerdictState.UNPROVEN, f"there has been no {activity} to check yet"
    if not is_within(last, EVIDENCE_AGE_MAX, now):
        return VerdictState.UNPROVEN, f"there has been no {activity} to check since {last}"
    return VerdictState.HOLDS, ""
