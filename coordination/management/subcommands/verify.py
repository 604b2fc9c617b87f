"""Check completed transactions and every primitive's history again. Exit 1 on open violations."""

from __future__ import annotations

import argparse
import re
from collections import Counter
from collections.abc import Iterator, Mapping, Sequence
from typing import Any

from django.core.management.base import CommandError

from coordination import conf
from coordination.base.observer.dropped_events import recently_dropped
from coordination.base.observer.guarantee_checks.replay import ReplayResult
from coordination.base.observer.losses.reports import VERDICTS
from coordination.base.observer.records import Violation
from coordination.caches.core.staleness_check import MISSING
from coordination.caches.observe import audited_caches
from coordination.caches.observe.checker import check_cache_reports as replay_caches
from coordination.counters.core.events import counter_key, parse_counter_key
from coordination.counters.observe.replay import replay as replay_counters
from coordination.locks.observe.replay import replay_lock_history as replay_locks
from coordination.management.observer_standby import require_readable_format
from coordination.management.output import add_json_argument, write_report
from coordination.queues.observe.checker import QueueViolationKind
from coordination.queues.observe.replay import replay as replay_queues
from coordination.queues.stores import backends
from coordination.transactions.deciding import importing, lookup
from coordination.transactions.observe import audit_queries
from coordination.transactions.observe.checker import AtomicityFinding, CompletedTransaction
from coordination.transactions.observe.verifier import AtomicityVerifier

PAGE = 200
VIOLATED, UNPROVEN = 1, 2
OBJECT_TYPES = {"locks": "lock", "counters": "counter", "queues": "queue", "caches": "cache"}
SUMMARIES = {
    "locks": "{grants} lock grants checked, {findings} findings, {gaps} gaps",
    "counters": "{changes} counter changes checked, {findings} findings, {gaps} gaps",
    "queues": "{messages} messages of {queues} queues counted, {acked} acks checked, {findings} "
    "findings, {gaps} gaps",
    "caches": "{hits} local cache hits checked, {above} above their bound, {gaps} gaps",
}

_SHARD_PREFIX = re.compile(r"^Row \d+: ")
_BALANCE_KINDS = (QueueViolationKind.UNBALANCED, MISSING)
"""The kinds whose text goes on, after a colon, with details that change over time."""


def add_arguments(parser: argparse.ArgumentParser) -> None:
    """Add the options of `manage.py concord verify`."""
    which = parser.add_mutually_exclusive_group()
    which.add_argument(
        "--gid", action="append", help="check only this transaction; may be repeated"
    )
    which.add_argument("--all", action="store_true", help="check everything (the default)")
    add_json_argument(parser)


def handle(options: Mapping[str, Any]) -> int:
    """Check the recorded transactions and histories for violated guarantees, and print a report.

    Return 1 if there is an unacknowledged violation, 2 if missing data prevented a full check, and
    otherwise 0. Raises CommandError if a given gid is not a completed transaction.
    """
    using = conf.current().transactions.using
    require_readable_format(using)
    verifier = AtomicityVerifier(node=conf.current().node)
    checked = remote_branches = requested = acknowledged = 0
    findings: list[AtomicityFinding] = []
    unreachable: dict[str, str] = {}
    for page in _pages(options["gid"]):
        verified = verifier.verify(page)
        requested += len(page)
        checked += len(verified.checked)
        remote_branches += verified.unverifiable_branches
        still_open = audit_queries.without_recorded(using, verified.findings, keep_open=True)
        findings += still_open
        acknowledged += len(verified.findings) - len(still_open)
        unreachable |= verified.unreachable
    report = {
        "judged": checked,
        "not_judged": requested - checked,
        "unseen_branches": remote_branches,
        "unreachable": unreachable,
        "findings": [
            {
                "gid": finding.gid,
                "seq": finding.seq,
                "kind": finding.kind.value,
                "sentence": finding.sentence,
                "evidence": dict(finding.evidence),
            }
            for finding in findings
        ],
    }
    violated, unproven = bool(findings), checked < requested
    if options["gid"] is None:
        for name, result in _histories():
            remaining = unacknowledged(using, OBJECT_TYPES[name], result.findings)
            acknowledged += len(result.findings) - len(remaining)
            report[name] = result.as_json() | {"findings": remaining}
            violated |= bool(remaining)
            unproven |= result.unproven
        report["dropped_events"] = recently_dropped(using)
        unproven |= bool(report["dropped_events"])
    if acknowledged:
        report["acknowledged"] = acknowledged
    write_report(options, report, _as_lines)
    if violated:
        return VIOLATED
    return UNPROVEN if unproven else 0


def _histories() -> Iterator[tuple[str, ReplayResult]]:
    """Check the histories of locks, counters, queues and caches, and yield (name, result) for
    each.
    """
    using = conf.current().transactions.using
    yield "locks", replay_locks(using)
    yield "counters", replay_counters(using)
    yield "queues", replay_queues(using, backends.counters())
    yield "caches", replay_caches(audited_caches.audited_caches())


def unacknowledged(
    using: str, object_type: str, findings: Sequence[Mapping[str, Any]]
) -> list[Mapping[str, Any]]:
    """Return the findings about one type of object, such as "lock", that are not acknowledged.

    A replay renumbers its findings, so they are matched by object, kind and text. Each acknowledged
    violation excuses one finding.
    """
    if not findings:
        return []
    rows = Violation.objects.using(using).filter(
        verdict=VERDICTS[object_type], acknowledged_at__isnull=False
    )
    excused = Counter(
        _finding_identity(*row) for row in rows.values_list("gid", "kind", "sentence")
    )
    remaining = []
    for finding in findings:
        key = finding["key"]
        if object_type == "counter":  # a shard's violation is filed under its counter
            key = counter_key(*parse_counter_key(key)[:2])
        identity = _finding_identity(key, finding["kind"], finding["sentence"])
        excused[identity] -= 1
        if excused[identity] < 0:
            remaining.append(finding)
    return remaining


def _finding_identity(key: str, kind: str, sentence: str) -> tuple[str, str, str]:
    text = _SHARD_PREFIX.sub("", sentence)
    return key, kind, text.partition(": ")[0] if kind in _BALANCE_KINDS else text


def _pages(gids: list[str] | None) -> Iterator[list[CompletedTransaction]]:
    settings = conf.current().transactions
    using, within_ms = settings.using, settings.retention_ms
    if gids is not None:
        stored = [gid for gid in gids if lookup.find(gid) is None]
        known = audit_queries.named(using, stored, within_ms=within_ms)
        missing = sorted(set(gids) - {transaction.gid for transaction in known})
        if missing:
            raise CommandError(
                "Cannot verify these ids, because each is not a completed transaction of this node "
                "within the retention period: " + ", ".join(missing)
            )
        yield known
        return
    importing.import_all()
    after = ""
    while page := audit_queries.page(using, after=after, limit=PAGE, within_ms=within_ms):
        yield page
        after = page[-1].gid


def _as_lines(report: Mapping[str, Any]) -> list[str]:
    lines = [
        f"{finding['kind']}  {finding['gid']}  {finding['sentence']}"
        for finding in report["findings"]
    ]
    lines.append(f"{report['judged']} transactions checked, {len(report['findings'])} findings")
    if report["unseen_branches"]:
        lines.append(
            f"{report['unseen_branches']} branches are on other nodes and were not checked"
        )
    if report["not_judged"]:
        lines.append(
            f"{report['not_judged']} transactions not checked: their databases are unreachable, "
            "or the sweeper has not finished them"
        )
    lines += [f"cannot reach {why}" for why in report["unreachable"].values()]
    for name, summary in SUMMARIES.items():
        if (found := report.get(name)) is not None:
            lines += [
                f"{each['kind']}  {each['key']}  {each['sentence']}" for each in found["findings"]
            ]
            lines.append(summary.format_map(found | {"findings": len(found["findings"])}))
            lines += [f"cannot count {why}" for why in found.get("uncounted", ())]
            lines += [f"cannot read cache {why}" for why in found.get("unread", ())]
    lines += [
        f"cannot check all {object_type} events: PostgreSQL dropped some before an observer had "
        "read them. Keep `concord observe` running."
        for object_type in report.get("dropped_events", ())
    ]
    if "acknowledged" in report:
        lines.append(f"{report['acknowledged']} acknowledged findings are not listed")
    return lines
