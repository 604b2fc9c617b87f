"""Age the rows that a test created beyond the retention period, and prune them."""

from collections.abc import Sequence
from contextlib import suppress

import pytest
from django.db import connections

from coordination import distributed_transaction
from coordination.base.observer.polling_loop import drain
from coordination.base.observer.records import Verdict, Violation
from coordination.exceptions import TransactionAborted
from coordination.transactions.observe.auditor import AtomicityAuditor
from coordination.transactions.observe.records import TransactionRecord
from coordination.transactions.recovery import retention_loop
from coordination.transactions.recovery.pruner import RetainReason, candidates
from tests.support.observing.observing import an_observer
from tests.support.transactions import ledger

ALIASES = ("default", "bank_a", "bank_b")
DAYS = 8
"""More than the tests' retention period, and less than twice that."""
ROWS = """
UPDATE concord_transaction SET created_at = created_at - %s * interval '1 day',
    deadline_at = deadline_at - %s * interval '1 day',
    decided_at = decided_at - %s * interval '1 day', ended_at = ended_at - %s * interval '1 day'"""
LEFT = "UPDATE {} SET at = at - %s * interval '1 day'"


def age(*, days: float = DAYS, aliases: Sequence[str] = ALIASES) -> None:
    """Make every transaction, and the witnesses and barriers in `aliases`, `days` older."""
    ledger.execute("default", ROWS, *[days] * 4)
    for using in aliases:
        for table in ("concord_witness", "concord_barrier"):
            ledger.execute(using, LEFT.format(table), days)
        sql = "UPDATE concord_witness SET seen_at = seen_at - %s * interval '1 day'"
        ledger.execute(using, sql, days)


def judge(*, node: str = "bank") -> None:
    """Run the observer and the auditor."""
    drain(an_observer(None).step)
    while AtomicityAuditor("default", node=node).step():
        pass


def forget() -> None:
    """Run two pruning passes; the second finds the witnesses that the first one orphaned."""
    retention_loop.run_once()
    retention_loop.run_once()


def left(using: str) -> int:
    """Count the witnesses and barriers."""
    with connections[using].cursor() as cursor:
        cursor.execute(
            "SELECT (SELECT count(*) FROM concord_witness) + (SELECT count(*) FROM concord_barrier)"
        )
        row = cursor.fetchone()
    assert row is not None
    return int(row[0])


def remembered() -> int:
    """Count the transaction rows, events and records."""
    return sum(
        ledger.execute("default", f"SELECT count(*) FROM {table}")[0][0]
        for table in (
            "concord_transaction",
            "concord_branch",
            "concord_transaction_record",
            "concord_event",
        )
    )


Parts = list[tuple[str, dict[str, int]]]
FORMS: dict[str, Parts] = {
    "xa": [("test.a.add", {"cents": 1}), ("test.b.add", {"cents": 1})],
    "tcc": [("test.b.hold", {"cents": 5}), ("test.a.add", {"cents": 1})],
    "one phase": [("test.a.add", {"cents": 1})],
    "last": [("test.home.add", {"cents": 1}), ("test.a.add", {"cents": 1})],
    "read only": [("test.a.read", {}), ("test.b.add", {"cents": 1})],
}


@pytest.fixture(autouse=True)
def _nothing_seen(ledgers: None) -> None:
    for table in (Violation, Verdict, TransactionRecord):
        table.objects.all().delete()


def done(parts: Parts, *, key: str | None = None) -> str:
    tx = distributed_transaction("done", key=key)
    for name, args in parts:
        tx.enlist(name, **args)
    tx.submit()
    with suppress(TransactionAborted):
        tx.result(until="applied")
    return tx.gid


def everywhere() -> int:
    return sum(map(left, ALIASES))


def fates() -> list[RetainReason | None]:
    return [each.retained for each in candidates()]
