"""Maintains the dashboard's tables about transactions, for `manage.py concord observe`.

They hold one record per transaction, statistics per time interval, and a log of operator actions.
"""

from __future__ import annotations

import json
from collections.abc import Mapping, Sequence
from dataclasses import asdict
from typing import Any

from coordination.base.observer import metric_totals
from coordination.base.observer.projections import RecordKeys
from coordination.base.observer.storage import record_moves
from coordination.connections.django_db import database
from coordination.connections.django_db.database import Statement
from coordination.kernel.events import StoreEvent
from coordination.transactions.endings import statements as count_statements
from coordination.transactions.observe import ending_counts, rollups
from coordination.transactions.observe import projection as transaction_record
from coordination.transactions.observe.projection import COLUMNS, TIMES, ProjectedTransaction
from coordination.transactions.observe.records import TransactionRecord

_LIST = ", ".join(COLUMNS)
_TYPES = {
    "feed_seq": "bigint",
    "version": "int",
    "branches": "jsonb",
    "gap": "boolean",
    **dict.fromkeys(TIMES, "timestamptz"),
}

LOAD = TransactionRecord.packing.select_named(COLUMNS)

# Takes one JSON array of rows. An older row never replaces a newer one.
SAVE = (
    f"INSERT INTO concord_transaction_record ({_LIST})"  # noqa: S608
    f" SELECT {_LIST} FROM jsonb_to_recordset(%s::jsonb) AS r("
    + ", ".join(f"{column} {_TYPES.get(column, 'text')}" for column in COLUMNS)
    + ") ON CONFLICT (gid) DO UPDATE SET "
    + ", ".join(f"{column} = excluded.{column}" for column in COLUMNS if column != "gid")
)

_SUMS = [name for name in rollups.RollUpBucket.__dataclass_fields__ if not name.endswith("_max")]
_MAXIMA = [name for name in rollups.RollUpBucket.__dataclass_fields__ if name.endswith("_max")]

# Takes one JSON array of buckets, and adds them to the existing rows.
COUNT = (
    f"INSERT INTO concord_rollup AS r (bucket, {', '.join(_SUMS + _MAXIMA)})"  # noqa: S608
    f" SELECT bucket, {', '.join(_SUMS + _MAXIMA)} FROM jsonb_to_recordset(%s::jsonb) AS x("
    "bucket timestamptz, "
    + ", ".join(f"{name} bigint" for name in _SUMS + _MAXIMA)
    + ") ON CONFLICT (bucket) DO UPDATE SET "
    + ", ".join(f"{name} = r.{name} + excluded.{name}" for name in _SUMS)
    + ", "
    + ", ".join(f"{name} = greatest(r.{name}, excluded.{name})" for name in _MAXIMA)
)

TOTALS = "transactions:"
"""The name prefix of the running totals of transactions.

The totals are kept after the per-interval statistics (roll-ups) have been pruned.
"""

CLEAR = (
    *record_moves.clear(TransactionRecord.packing),
    Statement("DELETE FROM concord_rollup"),
    Statement("DELETE FROM concord_total WHERE starts_with(name, %s)", (TOTALS,)),
    count_statements.CLEAR_OBSERVED,
)

PRUNE = "DELETE FROM concord_rollup WHERE bucket < now() - %s * interval '1 day'"
ROLLUP_DAYS = 7
OPERATOR_EVENT = "transaction.resolved"


class TransactionProjection:
    """Tells the observer how to build and store dashboard records from transaction events."""

    object = "transaction"

    def load(self, using: str, names: Sequence[str]) -> Mapping[str, ProjectedTransaction]:
        """Load the dashboard records of the transactions whose gids are in `names`, keyed by
        gid.
        """
        rows = database.rows(using, LOAD, (list(names), list(names)))
        return {record.gid: record for record in map(_record, rows)}

    def version(self, record: ProjectedTransaction) -> int:
        """Return the version of the last event that was applied to a transaction's dashboard
        record.
        """
        return record.version

    def batch(self, records: dict[str, ProjectedTransaction]) -> TransactionBatch:
        """Start a batch of transaction events, which updates `records` in place."""
        return TransactionBatch(records)

    def clear(self) -> list[Statement]:
        """Return the SQL statements that delete the dashboard's data about transactions.

        That data is the transaction records, the statistics and the log of operator actions.
        """
        return list(CLEAR)

    def prune(self) -> list[Statement]:
        """Return the SQL statements that delete the expired statistics."""
        return [Statement(PRUNE, (ROLLUP_DAYS,)), count_statements.PRUNE_IF_POSSIBLE]


class TransactionBatch:
    """Applies one batch of transaction events. Implements `ProjectionBatch`."""

    def __init__(self, records: dict[str, ProjectedTransaction]) -> None:
        self._records = records
        self._ended = {gid for gid, record in records.items() if record.ended_at is not None}
        self._applied: list[tuple[StoreEvent, ProjectedTransaction]] = []
        """Each event, with its transaction's record after the event."""

    def apply(self, events: Sequence[StoreEvent]) -> None:
        """Update the transactions' dashboard records with `events`."""
        for event in events:
            record = transaction_record.apply(self._records.get(event.name), event)
            self._records[event.name] = record
            self._applied.append((event, record))

    def row(self, event: StoreEvent) -> dict[str, Any] | None:
        """Return the dashboard record of the event's transaction as JSON values."""
        record = self._records.get(event.name)
        return None if record is None else record.as_row()

    def statements(self) -> list[Statement]:
        """Return the SQL statements that save each changed record, add to the statistics, and log
        any operator actions.
        """
        if not self._applied:
            return []
        records = [self._records[gid].as_row() for gid in self._gids()]
        statements = [Statement(SAVE, (json.dumps(records),))]
        statements += record_moves.supersede(
            TransactionRecord.packing, self._ended.intersection(self._gids())
        )
        buckets = rollups.count(self._applied)
        if buckets:
            rows = [{"bucket": at.isoformat(), **asdict(buckets[at])} for at in sorted(buckets)]
            statements.append(Statement(COUNT, (json.dumps(rows),)))
            sums = {name: sum(row[name] for row in rows) for name in _SUMS}
            statements.append(
                metric_totals.increment({TOTALS + name: sums[name] for name in _SUMS})
            )
        if counts := ending_counts.count(self._applied):
            statements += count_statements.add_observed(counts)
        return statements

    def written(self) -> list[RecordKeys]:
        """Return the gids of the changed records."""
        gids = self._gids()
        return [RecordKeys("concord_transaction_record", "gid", gids)] if gids else []

    def _gids(self) -> list[str]:
        # Sorted, so that two writers cannot deadlock.
        return sorted({event.name for event, _ in self._applied})


def _record(row: Sequence[Any]) -> ProjectedTransaction:
    values = dict(zip(COLUMNS, row, strict=True))
    values["branches"] = database.load_json(values["branches"])
    return ProjectedTransaction.from_row(values)
