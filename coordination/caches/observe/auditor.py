"""The cache staleness auditor: checks from every process's report that no read was too stale.

Its conclusion is saved as a `Verdict` row. The verdict is HOLDS only if there is evidence for that.
It is UNPROVEN if a Redis is unreachable, notifications were missed, no local copy was read for an
hour, or the verdict is not refreshed in time.

Any number of auditors can run. Each pass is one transaction that first advances a shared cursor row
by compare-and-set, so each report is counted once.
"""

from __future__ import annotations

import json
import logging
from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field
from datetime import datetime, timedelta
from typing import Any, Final, Protocol

from coordination import failpoints
from coordination.base.observer.cursors import FEED_CURSOR, move_cursor, run_if_cursor_unchanged
from coordination.base.observer.guarantee_checks.comparisons import Comparison, resume_comparisons
from coordination.base.observer.guarantee_checks.queries import (
    CREATE_CURSOR,
    READ_EVIDENCE,
    READ_POSITIONS,
    flag_violated_records,
    is_within,
)
from coordination.base.observer.guarantee_checks.verdicts import (
    IDLE_PASS_S,
    is_settled,
    save_verdict,
)
from coordination.base.observer.guarantee_checks.violations import (
    ORDINAL_MAX,
    ViolationRow,
    save_violations,
)
from coordination.base.observer.idle.rest import Rest
from coordination.base.observer.losses.reports import Loss, cache_subject, record_loss
from coordination.base.observer.verdict_state import VerdictState
from coordination.caches.core.staleness_check import (
    COUNTER_FIELDS,
    CacheFinding,
    ProcessReport,
    check_balance,
    describe_balance,
    diff_reports,
    format_duration,
)
from coordination.connections.django_db import database
from coordination.connections.django_db.database import Statement
from coordination.exceptions import CoordinationError

logger = logging.getLogger(__name__)

VERDICT: Final = "cache_staleness"
AUDIT: Final = "cache-audit"
BUCKET_S: Final = 10
BUCKET_RETENTION: Final = timedelta(days=1)
UNPROVEN_AFTER_GAP: Final = timedelta(seconds=60)
EVIDENCE_MAX_AGE: Final = timedelta(hours=1)
FINDINGS_MAX: Final = 50

_READ_RECORDS: Final = "SELECT key, processes, found, journal FROM concord_cache_record"
_READ_LAST_HOUR: Final = """
SELECT coalesce(sum(hits), 0)::bigint, coalesce(max(bound_us), 0),
    (array_agg(stale_us ORDER BY stale_us DESC))[1], (array_agg(error_us ORDER BY stale_us DESC))[1]
FROM concord_cache_bucket WHERE start > clock_timestamp() - interval '1 hour'
"""
_SAVE_RECORDS: Final = f"""
WITH given AS (
    SELECT * FROM jsonb_to_recordset(%s::jsonb) AS x(key text, name text, policy text, address text,
        max_staleness_ms int, updated boolean, processes jsonb, journal jsonb, found int,
        {", ".join(f"{name} bigint" for name in COUNTER_FIELDS)})
)
INSERT INTO concord_cache_record AS r (key, name, policy, address, max_staleness_ms, seen_at,
    heard_at, processes, journal, found, disputed, gap_at, {", ".join(COUNTER_FIELDS)})
SELECT key, name, policy, address, max_staleness_ms, clock_timestamp(),
    CASE WHEN updated THEN clock_timestamp() END, processes, journal, found, '',
    CASE WHEN gaps > 0 THEN clock_timestamp() END, {", ".join(COUNTER_FIELDS)}
FROM given ORDER BY key
ON CONFLICT (key) DO UPDATE SET name = excluded.name, policy = excluded.policy,
    address = excluded.address, max_staleness_ms = excluded.max_staleness_ms,
    seen_at = excluded.seen_at, heard_at = coalesce(excluded.heard_at, r.heard_at),
    processes = excluded.processes, journal = excluded.journal, found = excluded.found,
    gap_at = coalesce(excluded.gap_at, r.gap_at),
    {", ".join(f"{name} = r.{name} + excluded.{name}" for name in COUNTER_FIELDS)}
"""  # noqa: S608 - only constants are interpolated
_SAVE_BUCKETS: Final = f"""
INSERT INTO concord_cache_bucket AS b
    (key, start, hits, fetched, absent, stale_us, error_us, bound_us, lag_us)
SELECT key, date_bin('{BUCKET_S} s', clock_timestamp(), 'epoch'), hits, fetched, absent, stale_us,
    error_us, bound_us, lag_us
FROM jsonb_to_recordset(%s::jsonb) AS x(key text, hits bigint, fetched bigint, absent bigint,
    stale_us bigint, error_us bigint, bound_us bigint, lag_us bigint) ORDER BY key
ON CONFLICT (key, start) DO UPDATE SET hits = b.hits + excluded.hits,
    fetched = b.fetched + excluded.fetched, absent = b.absent + excluded.absent,
    error_us = CASE WHEN excluded.stale_us > b.stale_us THEN excluded.error_us ELSE b.error_us END,
    stale_us = greatest(b.stale_us, excluded.stale_us),
    bound_us = greatest(b.bound_us, excluded.bound_us),
    lag_us = greatest(b.lag_us, excluded.lag_us)
"""  # noqa: S608 - only a constant is interpolated
_PRUNE_BUCKETS: Final = "DELETE FROM concord_cache_bucket WHERE start < clock_timestamp() - %s"
_DELETE_REMOVED_CACHES: Final = "DELETE FROM concord_cache_record WHERE NOT key = ANY(%s::text[])"


class AuditTarget(Protocol):
    """The interface through which the staleness auditor reads one cache's settings and reports."""

    @property
    def alias(self) -> str:
        """The alias in `CACHES`."""

    def describe(self) -> Mapping[str, Any]:
        """Return the cache's name, policy, address and maximum staleness, from its settings.

        The dict keys are columns of the cache's dashboard row, `CacheRecord`.
        """

    def reports(self) -> Mapping[str, ProcessReport]:
        """Return the latest staleness report of each process that uses the cache.

        Raises StoreUnavailable or OutcomeUnknown.
        """

    def write_counts(self) -> object:
        """Return a value that changes with each write to a write-back cache."""

    def journal(
        self, previous: Mapping[str, Any] | None
    ) -> tuple[Mapping[str, Any] | None, list[Loss]]:
        """Return a write-back cache's write counts (`Balance`) as a dict, or None for other caches.

        Also return the losses since the `previous` such dict. With None, the call only reads.
        Raises StoreUnavailable or OutcomeUnknown.
        """


@dataclass(frozen=True, slots=True, kw_only=True)
class _CacheAuditState:
    """The auditor's state in the database, as loaded at the start of an audit pass."""

    place: int
    now: datetime
    checked: int
    evidence: Mapping[str, Any]
    records: Mapping[str, tuple[Mapping[str, ProcessReport], int, Mapping[str, Any] | None]]
    """Per cache alias: the latest staleness report of each process, the number of violations, and a
    write-back cache's write counts (`Balance`).
    """
    last_hour: tuple[int, int, int, int]
    """The last hour's statistics, as `(hits, bound_us, stale_us, error_us)`.

    These are the number of cache hits, the highest staleness bound, the highest measured staleness,
    and that measurement's uncertainty.
    """


@dataclass(slots=True)
class _CacheReadings:
    """What one audit pass has read from the caches. The dicts' keys are aliases."""

    reports: dict[str, Mapping[str, ProcessReport]] = field(default_factory=dict)
    journals: dict[str, Mapping[str, Any] | None] = field(default_factory=dict)
    write_counts: dict[str, object] = field(default_factory=dict)
    unreadable: dict[str, str] = field(default_factory=dict)
    losses: list[Loss] = field(default_factory=list)
    comparisons: list[Comparison] = field(default_factory=list)


class CacheAuditor:
    """Checks caches for overly stale reads and lost writes.

    It saves each cache's `CacheRecord`, the violations and the verdict in the database `using`.
    """

    def __init__(self, using: str, caches: Sequence[AuditTarget]) -> None:
        self._using, self._caches = using, caches
        self._settled: _CacheReadings | None = None

    def rest(self) -> Rest | None:
        """Rest until a process reports or writes, unless a journal has changes to flush."""
        last = self._settled
        if last is None or any(each and each["journal"] for each in last.journals.values()):
            return None

        def is_unchanged(_now: datetime) -> bool:
            return all(
                cache.reports() == last.reports[cache.alias]
                and cache.write_counts() == last.write_counts[cache.alias]
                for cache in self._caches
            )

        return Rest(seconds=IDLE_PASS_S, is_unchanged=is_unchanged, verdict=VERDICT)

    def step(self) -> int:
        """Audit every cache once, and save the statistics, violations and verdict.

        Always return 0, so that the observer's loop pauses before the next pass. Raises CursorMoved
        if another auditor finished a pass first. Errors of `database.run` propagate.
        """
        if not self._caches:
            return 0
        saved = self._load_state()
        readings = self._read(saved)
        reports, journals = readings.reports, readings.journals
        rows, findings = [], list[ViolationRow]()
        for cache in self._caches:
            if cache.alias not in reports:
                continue
            previous, violation_count, last_balance = saved.records.get(cache.alias, ({}, 0, None))
            delta, journal = diff_reports(previous, reports[cache.alias]), journals.get(cache.alias)
            new_findings = [*delta.findings, *check_balance(last_balance, journal)]
            findings += _violations(cache.alias, new_findings, violation_count)
            if journal is not None:
                last_balance = {**journal, "counted_at": saved.now.isoformat()}
            rows.append(
                {
                    "key": cache.alias,
                    **cache.describe(),
                    "updated": delta.is_updated,
                    "processes": reports[cache.alias],
                    "journal": last_balance,
                    "found": violation_count + len(new_findings),
                    **delta.increases,
                    **delta.maxima,
                }
            )
        failpoints.hit("cache-audit.commit.before")
        self._save(saved, rows, findings, readings)
        database.run(self._using, flag_violated_records("concord_cache_record", VERDICT))
        return 0

    def _load_state(self) -> _CacheAuditState:
        cursor, verdict, records, last_hour = database.run(
            self._using,
            Statement(READ_POSITIONS, (FEED_CURSOR, AUDIT)),
            Statement(READ_EVIDENCE, (VERDICT,)),
            Statement(_READ_RECORDS),
            Statement(_READ_LAST_HOUR),
        )
        if not cursor.rows:
            database.run(self._using, Statement(CREATE_CURSOR, (AUDIT,)))
            return self._load_state()
        place, _, now = cursor.rows[0]
        checked, evidence = verdict.rows[0] if verdict.rows else (0, {})
        hits, bound_us, stale_us, error_us = last_hour.rows[0]
        return _CacheAuditState(
            place=place,
            now=now,
            checked=checked,
            evidence=database.load_json(evidence),
            records={
                key: (database.load_json(processes), violation_count, database.load_json(journal))
                for key, processes, violation_count, journal in records.rows
            },
            last_hour=(int(hits), int(bound_us), int(stale_us or 0), int(error_us or 0)),
        )

    def _read(self, saved: _CacheAuditState) -> _CacheReadings:
        readings = _CacheReadings()
        subjects = [cache_subject(cache.alias) for cache in self._caches]
        comparisons = resume_comparisons(saved.evidence, subjects, saved.now).values()
        for cache, comparison in zip(self._caches, comparisons, strict=True):
            alias = cache.alias
            _, _, previous = saved.records.get(alias, ({}, 0, None))
            try:
                readings.reports[alias] = cache.reports()
                readings.write_counts[alias] = cache.write_counts()
                readings.journals[alias], losses = cache.journal(previous or {})
            except CoordinationError as error:
                logger.info("Could not audit cache %s: %s", alias, error)
                if alias not in readings.reports:
                    readings.unreadable[alias] = f"the Redis of cache {alias} is unreachable"
                readings.comparisons.append(comparison.failed(error))
            else:
                readings.losses += losses
                readings.comparisons.append(comparison.advanced(saved.now, 1))
        return readings

    def _save(
        self,
        saved: _CacheAuditState,
        rows: Sequence[Mapping[str, Any]],
        findings: Sequence[ViolationRow],
        readings: _CacheReadings,
    ) -> None:
        unreadable = readings.unreadable
        evidence = _evidence(saved, rows, unreadable)
        state, reason = _verdict_state(saved.now, evidence, unreadable)
        may_rest = is_settled(state, evidence, readings.comparisons, saved.now)
        self._settled = readings if may_rest else None
        new_hits = sum(row["hits"] for row in rows)
        statements = [move_cursor(AUDIT, before=saved.place, after=saved.place + 1)]
        if rows:
            statements.append(Statement(_SAVE_RECORDS, (json.dumps(rows),)))
        if updated := [row for row in rows if row["updated"]]:
            statements += [
                Statement(_SAVE_BUCKETS, (json.dumps(updated),)),
                Statement(_PRUNE_BUCKETS, (BUCKET_RETENTION,)),
            ]
        statements.append(
            Statement(_DELETE_REMOVED_CACHES, ([cache.alias for cache in self._caches],))
        )
        statements += save_violations(VERDICT, findings[:FINDINGS_MAX])
        statements += map(record_loss, readings.losses)
        verdict = save_verdict(
            VERDICT,
            state,
            reason,
            comparisons=readings.comparisons,
            now=saved.now,
            checked=saved.checked + new_hits,
            since=saved.now if new_hits else None,
            evidence=evidence,
        )
        run_if_cursor_unchanged(self._using, *statements, verdict)


def _evidence(
    saved: _CacheAuditState, rows: Sequence[Mapping[str, Any]], unreadable: Mapping[str, str]
) -> dict[str, Any]:
    """Return the statistics that are saved as evidence with the result of the staleness audit.

    They combine the `saved` statistics with this audit pass's `rows`. The dict keys are stored and
    shown to operators.
    """
    previous, now = saved.evidence, saved.now.isoformat()
    hits, bound_us, stale_us, error_us = saved.last_hour
    for row in rows:
        hits += row["hits"]
        bound_us = max(bound_us, row["bound_us"])
        if row["stale_us"] > stale_us:
            stale_us, error_us = row["stale_us"], row["error_us"]

    def increase(name: str) -> int:
        return sum(row[name] for row in rows)

    oldest = (
        f"{format_duration(stale_us)} after the next change, ±{format_duration(error_us)}"
        if stale_us
        else "newest"
    )
    return {
        "reads_in_the_last_hour": hits,
        "oldest_of_them": oldest,
        "greatest_bound": format_duration(bound_us),
        "above_their_bound": previous.get("above_their_bound", 0) + increase("above"),
        "compared_with_redis": previous.get("compared_with_redis", 0) + increase("compared"),
        "gaps": previous.get("gaps", 0) + increase("gaps"),
        "processes": sum(len(row["processes"]) for row in rows),
        "last_read_at": now if increase("hits") else previous.get("last_read_at"),
        "last_gap_at": now if increase("gaps") else previous.get("last_gap_at"),
        "unread": dict(unreadable),
        "also": _describe_balances(rows)
        or f"Highest staleness {format_duration(stale_us)}, bound {format_duration(bound_us)}"
        * bool(hits),
    }


def _describe_balances(rows: Sequence[Mapping[str, Any]]) -> str:
    """Return one line that totals the flushed, pending and rejected writes of all write-back
    caches.

    Return "" if no cache has such counts.
    """
    journals = [row["journal"] for row in rows if row["journal"] is not None]
    names = ("acknowledged", "database", "journal", "dead")
    return (
        describe_balance({w: sum(each[w] for each in journals) for w in names}) if journals else ""
    )


def _verdict_state(
    now: datetime, evidence: Mapping[str, Any], unreadable: Mapping[str, str]
) -> tuple[VerdictState, str]:
    if unreadable:
        return VerdictState.UNPROVEN, "; ".join(sorted(unreadable.values()))
    if is_within(evidence["last_gap_at"], UNPROVEN_AFTER_GAP, now):
        return (
            VerdictState.UNPROVEN,
            f"change notifications were missed, most recently at {evidence['last_gap_at']}",
        )
    if evidence["last_read_at"] is None:
        return VerdictState.UNPROVEN, "no copy has been read yet"
    if not is_within(evidence["last_read_at"], EVIDENCE_MAX_AGE, now):
        return VerdictState.UNPROVEN, f"no copy has been read since {evidence['last_read_at']}"
    return VerdictState.HOLDS, ""


def _violations(
    alias: str, findings: Sequence[CacheFinding], violation_count: int
) -> list[ViolationRow]:
    return [
        ViolationRow(
            subject=alias,
            ordinal=min(number, ORDINAL_MAX),
            kind=finding.kind,
            sentence=finding.summary,
            evidence=finding.evidence,
        )
        for number, finding in enumerate(findings, violation_count + 1)
    ]
