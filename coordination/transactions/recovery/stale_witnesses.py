"""Delete the witness and barrier rows in one database that no transaction refers to any more.

A witness row proves how a branch finished, and a barrier row keeps a TCC or saga step from running
twice. `pruner` deletes these rows for the transactions that this node began. This module deletes
the rest: rows of transactions that other nodes began, and rows that a crashed sweeper left behind.

The coordinator stores a transaction before any branch writes a witness row. If the coordinator's
database does not have the transaction, it was therefore pruned, and its witness rows can go. That
holds only if the node that began the transaction is known to use the same coordinator database. For
any other node, the rows stay for one retention period after this module first saw them.
"""

from __future__ import annotations

import re
from collections.abc import Collection, Mapping
from dataclasses import dataclass, field
from datetime import datetime, timedelta

from django.db import connections
from django.db.models import Q
from django.db.models.functions import Now
from django.utils import timezone

from coordination import conf
from coordination.connections.django_db import database
from coordination.connections.django_db.database import Statement
from coordination.connections.django_db.deadlines import translate_connection_errors
from coordination.kernel.transaction_ids import node_of, parse_branch_gid
from coordination.runtime import clock
from coordination.transactions.branches import result_rows
from coordination.transactions.branches.idempotency_barrier import CANCEL, CONFIRM, STARTED, TRY
from coordination.transactions.branches.precommit import OP as PRECOMMIT
from coordination.transactions.recovery.pruner import RETAIN_REASON
from coordination.transactions.stores.tables import Barrier, Witness

PAGE = 1_000
KEPT_ROWS_PER_S = 100
"""After a pass, the pruner pauses a second for this many rows that it has read and kept."""
# Byte order, which the LIKE index uses. "." is the character after "-".
NODES_HERE = """
SELECT n FROM unnest(%s::text[]) AS n WHERE EXISTS (
    SELECT FROM concord_transaction t
    WHERE t.gid ~>=~ (n || '-') AND t.gid ~<~ (n || '.') AND t.node = n)
"""
# A transaction with an idempotency key is deleted after its witness rows, so that the key is not
# reused while an old witness exists.
STILL_RETAINED = f"""
SELECT t.gid FROM concord_transaction t
WHERE t.gid = ANY(%(gids)s::text[]) AND (t.key IS NULL OR {RETAIN_REASON} <> '')
"""  # noqa: S608
_TIMED_GID = re.compile(r"(?P<prefix>cc:.+-)(?P<seconds>[0-9a-f]{8})-[0-9a-f]{16}:")


@dataclass(slots=True)
class _BranchScan:
    """Pages once through a table in branch gid order. `remaining` selects the unread rows."""

    remaining: Q = field(default_factory=Q)
    is_done: bool = False

    def advance(self, last_gid: str | None, horizon: datetime) -> None:
        """Move past a page. If it ends after `horizon`, skip the node's later transactions.

        A node's gids sort by time, except those of transactions with an idempotency key.
        `last_gid` is None for the last page.
        """
        if last_gid is None:
            self.is_done = True
            return
        self.remaining = Q(branch_gid__gt=last_gid)
        timed = _TIMED_GID.match(last_gid)
        if timed and int(timed["seconds"], 16) > horizon.timestamp():
            now_s = clock.time_ms() // 1000
            self.remaining &= Q(branch_gid__gt=f"{timed['prefix']}{now_s:08x}")


class StaleWitnessPruner:
    """Deletes the bookkeeping rows of pruned transactions from the database alias `using`.

    These are witness rows, which prove how a branch finished, and barrier rows, which keep a TCC or
    saga step from running twice. Both tables are scanned repeatedly, page by page.
    """

    def __init__(self, using: str) -> None:
        self.using = using
        self._witness = _BranchScan()
        self._barrier = _BranchScan()
        self._kept = 0
        self._paused_until = clock.monotonic()

    def step(self) -> int:
        """Scan the next page of both bookkeeping tables, and delete the rows of pruned
        transactions.

        The tables hold witnesses, which prove how a branch finished, and barriers, which keep a
        step from running twice. Return the number of rows read; 0 means that a full pass is
        complete. Raises the errors of Django or `database.run`, for this database or the
        coordinator's.
        """
        if clock.monotonic() < self._paused_until:
            return 0
        horizon = self._now() - timedelta(milliseconds=conf.current().transactions.retention_ms)
        read = 0
        if not self._witness.is_done:
            read += self._witnesses(horizon)
        if not self._barrier.is_done:
            read += self._barriers(horizon)
        if not read:
            self._end_pass()
        return read

    def _end_pass(self) -> None:
        self._paused_until = clock.monotonic() + self._kept // KEPT_ROWS_PER_S
        self._witness = _BranchScan()
        self._barrier = _BranchScan()
        self._kept = 0

    def _now(self) -> datetime:
        """Return the database server's time on PostgreSQL, and otherwise this process's time."""
        if connections[self.using].vendor != "postgresql":
            return timezone.now()
        # Use Django's cursor: without USE_TZ it returns naive times, like those of the rows.
        with translate_connection_errors(self.using), connections[self.using].cursor() as cursor:
            cursor.execute("SELECT clock_timestamp()")
            now: datetime = cursor.fetchone()[0]
        return now

    def _witnesses(self, horizon: datetime) -> int:
        table = Witness.objects.using(self.using)
        page = table.filter(self._witness.remaining).order_by("branch_gid")
        with translate_connection_errors(self.using):
            rows = list(page.values_list("branch_gid", "at", "seen_at")[:PAGE])
        self._witness.advance(rows[-1][0] if len(rows) == PAGE else None, horizon)
        old = {gid: seen_at for gid, at, seen_at in rows if at < horizon}
        pruned, foreign = _classify(old)
        first_seen = [gid for gid in foreign if old[gid] is None]
        expired = [gid for gid in foreign if (seen := old[gid]) is not None and seen < horizon]
        with translate_connection_errors(self.using):
            if first_seen:
                table.filter(branch_gid__in=first_seen, seen_at=None).update(seen_at=Now())
            if deletable := [*pruned, *expired]:
                table.filter(branch_gid__in=deletable, at__lt=horizon).delete()
        self._kept += len(rows) - len(deletable)
        return len(rows)

    def _barriers(self, horizon: datetime) -> int:
        table = Barrier.objects.using(self.using)
        page = table.filter(self._barrier.remaining).order_by("branch_gid")
        with translate_connection_errors(self.using):
            gids = list(page.values_list("branch_gid", flat=True).distinct()[:PAGE])
            rows = table.filter(branch_gid__in=gids)
            barriers = list(rows.values_list("branch_gid", "op", "reason", "at"))
        self._barrier.advance(gids[-1] if len(gids) == PAGE else None, horizon)
        ops: dict[str, dict[str, str]] = {}
        for gid, op, reason, _ in barriers:
            ops.setdefault(gid, {})[op] = reason
        young = {gid for gid, _, _, at in barriers if at >= horizon}
        finished = [gid for gid in ops if gid not in young and has_finished(ops[gid])]
        pruned, foreign = _classify(finished)
        if deletable := [*pruned, *foreign]:
            with translate_connection_errors(self.using):
                table.filter(branch_gid__in=deletable, at__lt=horizon).delete()
        self._kept += len(gids) - len(deletable)
        return len(gids)


def has_finished(barrier: Mapping[str, str]) -> bool:
    """Return whether a TCC or saga branch has finished, judging by the steps that it has recorded.

    `barrier` holds the rows that keep the branch's steps from running twice. It maps each step,
    such as "try", to the step that inserted its row. The two differ if a cancel arrives first: it
    inserts the "try" row itself, so that a late "try" does nothing.

    A branch has finished if it was confirmed or cancelled, but not if it has only reserved. A
    branch with only pre-commit or result rows counts as finished, because those rows are of no
    further use after the retention period.
    """
    if barrier and set(barrier) <= {PRECOMMIT, *result_rows.OPS}:
        return True
    never_started = barrier.get(TRY) == CANCEL and STARTED not in barrier
    return CONFIRM in barrier or CANCEL in barrier or never_started


def _classify(branches: Collection[str]) -> tuple[list[str], list[str]]:
    """Find the branch ids whose transaction was pruned, or cannot be looked up.

    Return them as `(pruned, foreign)`. A `pruned` branch's transaction is no longer retained in the
    coordinator's database. A `foreign` branch's transaction began on a service (node) that is not
    known to use that database, so the transaction may still exist elsewhere.
    """
    gids = {branch: parsed[0] for branch in branches if (parsed := parse_branch_gid(branch))}
    if not gids:
        return [], []
    settings = conf.current()
    nodes = sorted({node_of(gid) for gid in gids.values()})
    params = {
        "gids": sorted(set(gids.values())),
        "retention_ms": settings.transactions.retention_ms,
    }
    local_nodes, retained_rows = database.run(
        settings.transactions.using,
        Statement(NODES_HERE, (nodes,)),
        Statement(STILL_RETAINED, params),
    )
    ours = {settings.node, *(row[0] for row in local_nodes.rows)}
    retained = {row[0] for row in retained_rows.rows}
    known = {branch for branch, gid in gids.items() if node_of(gid) in ours}
    pruned = [branch for branch in gids if branch in known and gids[branch] not in retained]
    return pruned, [branch for branch in gids if branch not in known]
