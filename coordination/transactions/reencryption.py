"""Lists the columns that hold the encrypted values of transactions, for `concord reencrypt`."""

import time
from functools import partial
from typing import Any

from django.db import connections

from coordination import conf
from coordination.base.observer.records import Violation
from coordination.connections.django_db import database
from coordination.kernel.transaction_ids import parse_branch_gid
from coordination.runtime import clock
from coordination.security.clear_errors import hide, hide_all
from coordination.security.column_scan import EncryptedColumn, Row
from coordination.security.failures import FailureSite
from coordination.security.reencryption import ScannedBatch, ValueLocation
from coordination.security.value_visits import ValueRewrite
from coordination.transactions.branches import result_rows
from coordination.transactions.core.results import REFERENCES
from coordination.transactions.observe.event_scan import event_locations
from coordination.transactions.observe.records import TransactionRecord
from coordination.transactions.recovery import retention_loop
from coordination.transactions.stores import encrypted_values
from coordination.transactions.stores.tables import Barrier, Branch, Transaction, Witness

PREPARED = """
SELECT gid FROM pg_prepared_xacts WHERE database = current_database() AND gid ~ '^c[cd]:'"""
PREPARED_WAIT_S, PREPARED_POLL_S = 5.0, 0.05
"""How long a scan waits for the branches that are prepared when it starts, and how it polls."""


def locations() -> list[ValueLocation]:
    """Return the places with encrypted transaction data, for `concord reencrypt` to scan.

    They are in the coordinator's database and in the databases of this node's participants.
    """
    found = _coordinator_locations(conf.current().transactions.using)
    for using in retention_loop.databases():
        if connections[using].vendor == "postgresql":
            name = f"prepared branches in database {using}"
            found.append(
                ValueLocation(name=name, scan=partial(_scan_prepared, using), is_sampled=False)
            )
        found += [
            EncryptedColumn(
                rows=rows, column="after_commit", context_fields=fields, convert=_tasks_or_result
            ).location()
            for rows, fields in (
                (Witness.objects.using(using), ("branch_gid",)),
                (Barrier.objects.using(using), ("branch_gid", "op")),
            )
        ]
    return found


def reason_locations() -> list[ValueLocation]:
    """Return the columns with the reasons of no votes and the errors of retried steps."""
    using = conf.current().transactions.using
    columns = [
        EncryptedColumn(
            rows=Branch.objects.using(using),
            column=column,
            context_fields=("transaction_id", "seq", "participant", "attempts"),
            convert=partial(_branch_reason, column),
        )
        for column in ("last_error", "reason")
    ]
    records = TransactionRecord.unpacked.using(using)
    columns += [
        EncryptedColumn(rows=rows, column=column, convert=partial(_reasons, column))
        for rows, column in (
            (Transaction.objects.using(using), "reason"),
            (records, "reason"),
            (records, "branches"),
            (records, "waits_for"),
            (Violation.objects.using(using).filter(verdict="atomicity"), "evidence"),
        )
    ]
    return [column.location() for column in columns]


def event_data(change: ValueRewrite, event: Row) -> Any:
    """Return the "data" of an event, which also has a "name" and a "kind", converted."""
    data = event["data"]
    if "result" in data:
        data["result"] = _result(change, data | {"transaction_id": event["name"]})
    if event["kind"] not in ("transaction.begun", "branch.enlisted"):
        is_by_operator = event["kind"] == "transaction.resolved"
        return data if is_by_operator else hide_all(change, data)
    for branch in data.get("branches", ()):
        branch["args"] = _arguments(change, branch | {"transaction_id": event["name"]})
    return data


def _coordinator_locations(using: str) -> list[ValueLocation]:
    columns = (
        EncryptedColumn(
            rows=Branch.objects.using(using),
            column="args",
            context_fields=("transaction_id", "participant"),
            convert=_arguments,
        ),
        EncryptedColumn(
            rows=Branch.objects.using(using),
            column="result",
            context_fields=("transaction_id", "seq"),
            convert=_result,
        ),
        EncryptedColumn(
            rows=Transaction.objects.using(using), column="then_signature", convert=_then
        ),
    )
    return [column.location() for column in columns] + event_locations(using, event_data)


def _scan_prepared(using: str, _cursor: str | None, _rewrite: bool) -> ScannedBatch:
    """Wait up to `PREPARED_WAIT_S` for the branches now prepared in `using` to finish.

    A prepared branch may have written encrypted values, which no scan can see until it commits.
    Branches that are still prepared after the wait are counted as `uninspected`.
    """
    until = clock.monotonic() + PREPARED_WAIT_S
    pending = _prepared(using)
    while pending and clock.monotonic() < until:
        time.sleep(PREPARED_POLL_S)
        pending &= _prepared(using)
    return ScannedBatch(uninspected=len(pending))


def _prepared(using: str) -> set[str]:
    return {gid for (gid,) in database.rows(using, PREPARED)}


def _arguments(change: ValueRewrite, row: Row) -> Any:
    context = encrypted_values.arguments_context(row["transaction_id"], row["participant"])
    args = encrypted_values.without_marker(row["args"])
    converted = change.json(args, context)
    return converted if args is row["args"] else [REFERENCES, converted]


def _then(change: ValueRewrite, row: Row) -> Any:
    return change.json(row["then_signature"], encrypted_values.then_context(row["pk"]))


def _result(change: ValueRewrite, row: Row) -> Any:
    context = encrypted_values.result_context(row["transaction_id"], row["seq"])
    return row["result"] and change.json(row["result"], context)


def _tasks_or_result(change: ValueRewrite, row: Row) -> Any:
    if row.get("op") in result_rows.OPS and (branch := parse_branch_gid(row["branch_gid"])):
        return change.json(row["after_commit"], encrypted_values.result_context(*branch[:2]))
    return change.json(
        row["after_commit"], encrypted_values.after_commit_context(row["branch_gid"])
    )


def _reasons(column: str, change: ValueRewrite, row: Row) -> Any:
    return hide_all(change, row[column], column)


def _branch_reason(column: str, change: ValueRewrite, row: Row) -> str:
    site = FailureSite(
        object="transaction",
        name=row["transaction_id"],
        part=str(row["seq"]),
        step=row["participant"],
        attempt=max(1, row["attempts"]),
    )
    return hide(change, row[column], site)
