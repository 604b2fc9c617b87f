"""Page through the tables that mention transactions, newest first, at a fixed cost for each page.

A cursor is "" before the first page and after the last one.
Rows older than `window_ms` are omitted.
"""

from __future__ import annotations

from datetime import datetime, timedelta
from typing import NamedTuple

from django.db.models import BooleanField, ExpressionWrapper, Q
from django.db.models.functions import Now
from django.utils import timezone

from coordination.connections.django_db import database
from coordination.connections.django_db.database import Statement
from coordination.kernel.transaction_ids import parse_branch_gid
from coordination.transactions.observe.records import TransactionRecord
from coordination.transactions.stores.tables import Barrier, Witness

TRANSACTIONS = """
SELECT gid, created_at FROM concord_transaction
WHERE created_at > statement_timestamp() - %s * interval '1 millisecond'
    AND created_at <= %s::timestamptz AND (created_at, gid) < (%s::timestamptz, %s)
ORDER BY created_at DESC, gid DESC LIMIT %s"""
# A late message leaves a tombstone or a cancel row without a transaction, so those prove nothing.
_COMMITTED_WORK = {Witness: Q(kind="W"), Barrier: Q(reason__in=["try", "started"])}


class ScanPage(NamedTuple):
    """The gids on one page, each with the time of its row, and the cursor of the next page."""

    gids: dict[str, datetime]
    cursor: str


def transaction_page(using: str, cursor: str, limit: int, window_ms: int) -> ScanPage:
    """Read a page of the coordinator's transactions."""
    at, _, gid = (cursor or "infinity").partition(" ")
    return _read_page(using, Statement(TRANSACTIONS, (window_ms, at, at, gid, limit)), limit)


def record_page(using: str, cursor: str, limit: int, window_ms: int) -> ScanPage:
    """Read a page of the observer's records, packed or not."""
    since = Now() - timedelta(milliseconds=window_ms)
    records = TransactionRecord.objects.filter(begun_at__gt=since)
    if cursor:
        at, _, gid = cursor.partition(" ")
        records = records.filter(Q(begun_at__lt=at) | Q(gid__lt=gid), begun_at__lte=at)
    page = records.order_by("-begun_at", "-gid").values_list("gid", "begun_at")[:limit]
    return _read_page(using, Statement(*page.query.get_compiler(using).as_sql()), limit)


def _read_page(using: str, statement: Statement, limit: int) -> ScanPage:
    rows = database.run(using, statement)[0].rows
    following = f"{rows[-1][1].isoformat()} {rows[-1][0]}" if len(rows) == limit else ""
    return ScanPage({row[0]: row[1] for row in rows}, following)


def participant_page(
    table: type[Witness | Barrier], using: str, cursor: str, limit: int, window_ms: int
) -> ScanPage:
    """Read a page of the transactions that have committed work in a participant's database.

    Only the gid has an index. It sorts by time, unless the transaction has an idempotency key.
    """
    now = Now() if database.is_postgresql(using) else timezone.now()
    counts = _COMMITTED_WORK[table] & Q(at__gt=now - timedelta(milliseconds=window_ms))
    rows = list(
        table.objects.using(using)
        .filter(Q(branch_gid__lt=cursor) if cursor else Q())
        .order_by("-branch_gid")
        .values_list("branch_gid", "at", ExpressionWrapper(counts, BooleanField()))[:limit]
    )
    gids = {
        parsed[0]: at.astimezone()
        for branch, at, is_counted in rows
        if is_counted and (parsed := parse_branch_gid(branch))
    }
    return ScanPage(gids, rows[-1][0] if len(rows) == limit else "")
