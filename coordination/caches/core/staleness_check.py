"""Checks a cache's guarantees against each process's report of how stale its reads were.

A violation is a read that was staler than the cache allows, or a lost write-back change. The
counters in a report are totals since the process started, so only their increase over the previous
report is new. The first report of a process counts in full.
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field
from typing import Any, Final

ProcessReport = Mapping[str, Any]
COUNTER_FIELDS: Final = ("hits", "fetched", "absent", "gaps", "above", "compared")
PAST_BOUND: Final = "past_bound"
MISSING: Final = "missing"
MAXIMUM_FIELDS: Final = ("stale_us", "error_us", "bound_us", "lag_us")


@dataclass(frozen=True, slots=True, kw_only=True)
class CacheFinding:
    """A violation: a read that exceeded its staleness bound, or lost write-back changes."""

    kind: str
    summary: str
    evidence: Mapping[str, Any]


@dataclass(frozen=True, slots=True, kw_only=True)
class ReportDelta:
    """The changes in a cache's staleness reports since the auditor last read them."""

    increases: Mapping[str, int] = field(default_factory=lambda: dict.fromkeys(COUNTER_FIELDS, 0))
    maxima: Mapping[str, int] = field(default_factory=lambda: dict.fromkeys(MAXIMUM_FIELDS, 0))
    findings: Sequence[CacheFinding] = ()
    is_updated: bool = False
    """Whether any process has sent a new report."""


def diff_reports(
    previous: Mapping[str, ProcessReport], reports: Mapping[str, ProcessReport]
) -> ReportDelta:
    """Compare the processes' cache staleness reports with `previous`, and return what is new.

    Both arguments map a process to its report. The result has the increase of each counter, the
    highest measurements in the updated reports, and the new reads that were too stale.
    """
    increases, maxima = dict.fromkeys(COUNTER_FIELDS, 0), dict.fromkeys(MAXIMUM_FIELDS, 0)
    findings: list[CacheFinding] = []
    is_updated = False
    for process, report in reports.items():
        before = previous.get(process, {})
        if report["number"] == before.get("number"):
            continue
        is_updated = True
        for name in COUNTER_FIELDS:
            increases[name] += max(0, report[name] - before.get(name, 0))
        if report["stale_us"] >= maxima["stale_us"]:
            maxima["error_us"] = report["error_us"]
        for name in ("stale_us", "bound_us", "lag_us"):
            maxima[name] = max(maxima[name], report[name])
        findings += [
            _stale_read_finding(process, evidence)
            for evidence in report["witnesses"]
            if evidence["number"] > before.get("above", 0)
        ]
    return ReportDelta(increases=increases, maxima=maxima, findings=findings, is_updated=is_updated)


def check_balance(
    previous: Mapping[str, Any] | None, journal: Mapping[str, Any] | None
) -> list[CacheFinding]:
    """Return a list with one violation if a write-back cache has lost writes or has a surplus.

    `journal` and `previous` are the current and the previous `Balance`, as dicts: counts of
    acknowledged writes by where they are stored. The list is empty if `journal` is None, or if its
    `missing` count is 0 or unchanged since `previous`, so that the same loss is not reported again.
    """
    if journal is None or journal["missing"] in (0, (previous or {}).get("missing", 0)):
        return []
    problem = "acknowledged changes are missing"
    if journal["missing"] < 0:
        problem = "more changes are stored than Redis has counted"
    summary = f"{abs(journal['missing']):,} {problem}: {describe_balance(journal)}"
    internal = ("location", "state", "new_dead")
    evidence = {name: value for name, value in journal.items() if name not in internal}
    return [CacheFinding(kind=MISSING, summary=summary, evidence=evidence)]


def describe_balance(journal: Mapping[str, Any]) -> str:
    """Summarize where a write-back cache's writes are stored, given its `Balance` as a dict.

    Example: `1,204 acknowledged: 1,150 in the database, 54 in the journal`.
    """
    rejected = f", {journal['dead']:,} rejected" if journal["dead"] else ""
    return (
        f"{journal['acknowledged']:,} acknowledged: {journal['database']:,} in the database, "
        f"{journal['journal']:,} in the journal{rejected}"
    )


def format_duration(us: float) -> str:
    """Format microseconds for display, e.g. `0.4 ms` or `1.25 s`."""
    return f"{us / 1000:.1f} ms" if us < 1_000_000 else f"{us / 1_000_000:.2f} s"


def _stale_read_finding(process: str, evidence: Mapping[str, Any]) -> CacheFinding:
    late_us = evidence["read_at_us"] - evidence["written_at_us"]
    cause = (
        "the change notification never arrived"
        if evidence["asked"]
        else ("the change notification arrived too late")
    )
    summary = (
        f"{process} read {evidence['key']} {format_duration(late_us)} after it changed, "
        "which exceeds the "
        f"staleness bound of {format_duration(evidence['bound_us'])}: {cause}"
    )
    return CacheFinding(kind=PAST_BOUND, summary=summary, evidence={"process": process, **evidence})
