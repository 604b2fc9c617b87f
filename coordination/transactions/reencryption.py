"""Lists the columns that hold the encrypted values of transactions, for `concord reencrypt`."""

import time
from collections.abc import Iterator
from functools import partial

from django.db import connections

from coordination import conf
from coordination.connections.django_db import database
from coordination.connections.django_db.database import Statement
from coordination.observing.tables import Event
from coordination.runtime import clock
from coordination.security.column_scan import EncryptedColumn, Row, ValueSlot
from coordination.security.reencryption import ScannedBatch, ValueLocation
from coordination.transactions.recovery import retention_loop
from coordination.transactions.stores import encrypted_values
from coordination.transactions.stores.tables import Barrier, Branch, Transaction, Witness

PREPARED = """
SELECT gid FROM pg_prepared_xacts WHERE database = current_database() AND starts_with(gid, 'cc:')"""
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
            found.append(ValueLocation(name=name, scan=partial(_scan_prepared, using)))
        found += [
            EncryptedColumn(
                rows=rows, column="after_commit", context_fields=("branch_gid",), slots=_tasks
            ).location()
            for rows in (Witness.objects.using(using), Barrier.objects.using(using))
        ]
    return found


def _coordinator_locations(using: str) -> list[ValueLocation]:
    kinds = ("transaction.begun", "branch.enlisted")
    columns = (
        EncryptedColumn(
            rows=Branch.objects.using(using),
            column="args",
            context_fields=("transaction_id", "participant"),
            slots=_arguments,
        ),
        EncryptedColumn(
            rows=Transaction.objects.using(using), column="then_signature", slots=_then
        ),
        EncryptedColumn(
            rows=Event.objects.using(using).filter(object="transaction", kind__in=kinds),
            column="data",
            context_fields=("name",),
            slots=_event_arguments,
        ),
    )
    return [column.location() for column in columns]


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
    return {gid for (gid,) in database.run(using, Statement(PREPARED))[0].rows}


def _arguments(row: Row) -> Iterator[ValueSlot]:
    yield row, "args", encrypted_values.arguments_context(row["transaction_id"], row["participant"])


def _then(row: Row) -> Iterator[ValueSlot]:
    yield row, "then_signature", encrypted_values.then_context(row["pk"])


def _tasks(row: Row) -> Iterator[ValueSlot]:
    yield row, "after_commit", encrypted_values.after_commit_context(row["branch_gid"])


def _event_arguments(row: Row) -> Iterator[ValueSlot]:
    for branch in row["data"]["branches"]:
        yield branch, "args", encrypted_values.arguments_context(row["name"], branch["participant"])
