"""Compare audited transactions with the databases again, to find later damage.

Each round compares the newest transactions, and a slow pass continues through all older ones at a
fixed pace. If a database may have lost commits, that pass starts over much faster: a re-audit.
"""

from __future__ import annotations

import math
from collections.abc import Callable, Collection, Iterator, Mapping
from contextlib import contextmanager, suppress
from dataclasses import replace
from datetime import datetime, timedelta
from functools import partial
from typing import Any

from coordination import conf
from coordination.base.observer.guarantee_checks.comparisons import (
    Comparison,
    TimeBudget,
    resume_comparisons,
)
from coordination.base.observer.guarantee_checks.slow_passes import (
    saved_slow_passes,
    slow_pass_evidence,
)
from coordination.base.observer.idle.rest import SAFETY_S
from coordination.connections.django_db import database
from coordination.kernel.transaction_ids import is_gid, node_of
from coordination.runtime import clock, deadlines
from coordination.transactions.observe import audit_queries, branch_evidence, scans
from coordination.transactions.observe.branch_evidence import EvidenceUnavailable
from coordination.transactions.observe.checker import (
    AtomicityFinding,
    CompletedTransaction,
    missing_transaction,
)
from coordination.transactions.observe.verifier import AtomicityVerifier
from coordination.transactions.recovery import orphans, retention_loop
from coordination.transactions.stores.tables import Barrier, Witness

OTHER_DATABASE_S = 1.0
"""How long a database that no known transaction has used may delay a round."""
ROUND_EVERY_S = 10.0
NEWEST = 1_000
NEWEST_EVERY_S = 25.0
SHORT_ROUND = 100
"""The rounds in between compare only this many. A rollback would affect them first."""
OLDER_PAGE = 1_000
OLDER_EVERY_S = 25.0
REAUDIT_PAGE = 1_000
REAUDIT_SHARE = 0.4
REAUDIT_RECENT = timedelta(hours=1)
"""The verdict cannot hold until a re-audit has gone back this far."""
RETENTION_SHARE = 0.9
"""The part of the retention period that is compared. The rest keeps a distance from the pruners."""
SHORTEST_RETENTION_MS = 3_600_000
_TRANSACTIONS = "transactions"


class Rechecker:
    """Repeats the comparisons of one auditor. `saved` is its predecessor's evidence."""

    def __init__(self, using: str, *, node: str, saved: Mapping[str, Any]) -> None:
        self._using, self._node = using, node
        self._verifier = AtomicityVerifier(node=node)
        state = saved.get("recheck", {})
        self._cursors: dict[str, str] = state.get("cursors", {})
        """The position of the pass in each table that it has not finished."""
        self._incarnations: dict[str, str] = state.get("incarnations", {})
        self.is_reauditing: bool = state.get("is_reauditing", False)
        self._window_ms: int = state.get("window_ms", _window_ms(is_known=not saved))
        self._window_at: datetime | None = None
        self._round_at = -math.inf
        self._newest_at = -math.inf
        self._older_at = -math.inf
        self._slow_pass = next(iter(saved_slow_passes(saved).values()), None)
        """The progress of the pass, which covers all databases together."""
        self._reaudit_budget = TimeBudget(REAUDIT_SHARE)
        self._reachable: set[str] = set()
        self._errors: dict[str, str] = {}
        """The databases that are skipped until the next round."""
        self._orphans: dict[str, Any] = {}
        self.comparisons: dict[str, Comparison] = {}

    def step(
        self,
        databases: Collection[str],
        unreachable: Mapping[str, str],
        saved: Mapping[str, Any],
        now: datetime,
    ) -> list[AtomicityFinding]:
        """Run a round if one is due, and continue the pass. Return the findings, new or not.

        `databases` are those on which the verdict depends. Raises the errors of `database.run` for
        the coordinator's database.
        """
        started, reachable = clock.monotonic(), set(databases) - set(unreachable)
        self._widen_window(now)
        # Another auditor may have looked more recently.
        self._orphans = saved.get("orphans", {}).get(self._node, {})
        # Recent rows do not name every database, least of all after the coordinator has lost rows.
        aliases = sorted({*databases, *retention_loop.databases()})
        self.comparisons = resume_comparisons({}, sorted(databases), now) | self.comparisons
        findings: list[AtomicityFinding] = []
        if started >= self._round_at + ROUND_EVERY_S or reachable != self._reachable:
            self._errors = dict(unreachable)
            findings += self._run_round(aliases, now)
            self._round_at, self._reachable = clock.monotonic(), reachable
        elif self.is_reauditing and self._reaudit_budget.allows(started):
            findings += self._continue_pass(aliases, REAUDIT_PAGE, now)
            self._reaudit_budget.spend(started, clock.monotonic())
        if not self.is_reauditing and started >= self._older_at + OLDER_EVERY_S:
            findings += self._continue_pass(aliases, OLDER_PAGE, now)
        return findings

    def begin_rest(self, *, is_used: bool) -> float:
        """Return how long the auditor may rest. `is_used` is whether it has audited anything."""
        if self.is_reauditing:
            return 0.0
        if not (is_used or self.comparisons) and retention_loop.databases() == [self._using]:
            return SAFETY_S  # The poller sees the first transaction or prepared branch.
        return self._round_at + ROUND_EVERY_S - clock.monotonic()

    def _continue_pass(
        self, aliases: list[str], rows: int, now: datetime
    ) -> list[AtomicityFinding]:
        if not self._cursors:
            return []
        findings, checked, self._cursors = self._compare(aliases, self._cursors, rows)
        self.is_reauditing &= bool(self._cursors)
        self._older_at = clock.monotonic()
        progress = self._slow_pass or Comparison(self._using, now.timestamp())
        position = min(self._cursors.values(), default="")
        self._slow_pass = progress.advanced(now, len(checked), after=position)
        return findings

    def reaudit(self) -> None:
        """Start over with the newest transactions, and go through all others at a higher pace."""
        self._cursors, self.is_reauditing, self._round_at = {}, True, -math.inf
        self._newest_at = -math.inf
        if self._slow_pass is not None:
            self._slow_pass = self._slow_pass.restarted()

    def has_recent_left(self, now: datetime) -> bool:
        """Return whether a re-audit has yet to compare some of the recent transactions."""
        at = self._cursors.get(_TRANSACTIONS, "").partition(" ")[0]
        return self.is_reauditing and bool(at) and datetime.fromisoformat(at) > now - REAUDIT_RECENT

    def evidence(self, saved: Mapping[str, Any]) -> dict[str, Any]:
        """Return the entries for the verdict's evidence, which several nodes may share."""
        progress = self._slow_pass
        passes = [replace(progress, store=using) for using in self.comparisons] if progress else []
        return {
            "recheck": {
                "window_ms": self._window_ms,
                "cursors": self._cursors,
                "incarnations": self._incarnations,
                "is_reauditing": self.is_reauditing,
            },
            "orphans": saved.get("orphans", {}) | {self._node: self._orphans},
            **slow_pass_evidence(passes),
        }

    def _widen_window(self, now: datetime) -> None:
        """Follow a raised RETENTION only as time passes, because older rows may be half pruned."""
        elapsed = max(timedelta(), now - (self._window_at or now))
        widened_ms = self._window_ms + elapsed // timedelta(milliseconds=1)
        self._window_ms, self._window_at = min(widened_ms, _window_ms()), now

    def _run_round(self, aliases: list[str], now: datetime) -> list[AtomicityFinding]:
        # A block may have used any database, and the rows that named it may be lost.
        others = [using for using in orphans.aliases() if using not in aliases]
        known = {*aliases, *others}
        self._orphans = {using: each for using, each in self._orphans.items() if using in known}
        for using in others:
            with suppress(EvidenceUnavailable), branch_evidence.reading(using):
                until = clock.monotonic() + OTHER_DATABASE_S
                deadlines.run(partial(self._list_orphans, using, now), until=until)
        for using in aliases:
            if using not in self._errors and database.is_postgresql(using):
                with self._reading(using):
                    self._inspect(using, now)
        return self._compare_newest(aliases, now)

    def _compare_newest(self, aliases: list[str], now: datetime) -> list[AtomicityFinding]:
        started = clock.monotonic()
        is_proven = all(each.is_complete(now) for each in self.comparisons.values())
        is_full = not is_proven or started >= self._newest_at + NEWEST_EVERY_S
        findings, checked, cursors = self._compare(
            aliases, None, NEWEST if is_full else SHORT_ROUND
        )
        if is_full:
            self._newest_at = started
            self._cursors = self._cursors or cursors
            self.is_reauditing &= bool(self._cursors)
        if not cursors:
            self._slow_pass = None
        for using, each in self.comparisons.items():
            if error := self._errors.get(using):
                self.comparisons[using] = each.failed(error)
            elif is_full or not cursors:
                count = sum(any(b.using == using for b in one.branches) for one in checked)
                self.comparisons[using] = each.advanced(now, count)
            else:
                self.comparisons[using] = replace(each, batch_at_s=now.timestamp(), error="")
        return findings

    def _inspect(self, using: str, now: datetime) -> None:
        """Start a re-audit if the database was replaced, and list its orphaned branches."""
        incarnation = branch_evidence.read_incarnation(using)
        if self._incarnations.get(using, incarnation) != incarnation:
            self.reaudit()
        self._incarnations[using] = incarnation
        self._list_orphans(using, now)

    def _list_orphans(self, using: str, now: datetime) -> None:
        if found := orphans.without_transaction(using):
            self._orphans[using] = {
                "count": len(found),
                "since_ms": int((now.timestamp() - found[0].age_s) * 1000),
                "gid": found[0].gid,
            }
        else:
            self._orphans.pop(using, None)

    def _compare(
        self, aliases: list[str], cursors: Mapping[str, str] | None, limit: int
    ) -> tuple[list[AtomicityFinding], tuple[CompletedTransaction, ...], dict[str, str]]:
        """Compare a page of each table. Return findings, checked transactions and next cursors."""
        pages: dict[str, scans.ScanPage] = {}
        for name, using, read in self._tables(aliases):
            if using not in self._errors and (cursors is None or name in cursors):
                with self._reading(using):
                    pages[name] = read(
                        using, cursors[name] if cursors else "", limit, self._window_ms
                    )
        listed = pages[_TRANSACTIONS].gids if _TRANSACTIONS in pages else {}
        verification = self._verifier.verify(
            [
                each
                for each in audit_queries.audited(self._using, list(listed))
                if not any(branch.using in self._errors for branch in each.branches)
            ]
        )
        self._errors |= verification.unreachable
        if self.is_reauditing:  # it has skipped these databases, so it is repeated on their return
            self._incarnations |= dict.fromkeys(self._errors, "")
        mentioned = {
            gid: (name, at)
            for name, page in pages.items()
            for gid, at in page.gids.items()
            if gid not in listed and is_gid(gid) and node_of(gid) == self._node
        }
        missing = [
            missing_transaction(gid, *mentioned[gid])
            for gid in orphans.unknown(self._using, list(mentioned))
        ]
        following = {name: page.cursor for name, page in pages.items() if page.cursor}
        return [*verification.findings, *missing], verification.checked, following

    def _tables(
        self, aliases: list[str]
    ) -> Iterator[tuple[str, str, Callable[[str, str, int, int], scans.ScanPage]]]:
        yield _TRANSACTIONS, self._using, scans.transaction_page
        yield "the observer's records", self._using, scans.record_page
        for using in aliases:
            yield f"the witness rows on {using}", using, partial(scans.participant_page, Witness)
            yield f"the barrier rows on {using}", using, partial(scans.participant_page, Barrier)

    @contextmanager
    def _reading(self, using: str) -> Iterator[None]:
        """Skip a participant's database if it fails. The coordinator's failure ends the step."""
        if using == self._using:
            yield
            return
        try:
            with branch_evidence.reading(using):
                yield
        except EvidenceUnavailable as error:
            self._errors[using] = str(error)


def _window_ms(*, is_known: bool = True) -> int:
    """Return the age up to which no row is pruned. Earlier releases did not save theirs."""
    retention_ms = conf.current().transactions.retention_ms if is_known else SHORTEST_RETENTION_MS
    return int(retention_ms * RETENTION_SHARE)
