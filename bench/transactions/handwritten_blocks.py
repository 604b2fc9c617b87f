"""Hand-written commits of two databases, in which `bank_a` prepares and `default` decides."""

import secrets
from collections.abc import Callable

from django.db import connections, transaction

from bench.orm_rows import update_row
from bench.transactions import naive_tasks

Prepare = Callable[[str, int], object]
"""Updates a row in `bank_a`, and prepares that transaction under a gid."""


def prepare_here(gid: str, row: int) -> None:
    with transaction.atomic(using="bank_a"):
        update_row("bank_a", row)
        _execute("bank_a", f"PREPARE TRANSACTION '{gid}'")


def prepare_in_plain_task(gid: str, row: int) -> None:
    naive_tasks.prepare.delay("bank_a", gid, row).get()


def prepare_in_connected_task(gid: str, row: int) -> None:
    naive_tasks.prepare_connected.delay(gid, row).get()


def commit(row: int, prepare: Prepare, *, records_decision: bool) -> None:
    """Update a row in both databases. Recovery after a crash would need the decision's record."""
    gid = f"bench-{secrets.token_hex(8)}"
    with transaction.atomic():
        update_row("default", row)
        prepare(gid, row)
        if records_decision:
            _execute("default", f"INSERT INTO bench_decision VALUES ('{gid}')")
    _execute("bank_a", f"COMMIT PREPARED '{gid}'")


def _execute(using: str, sql: str) -> None:
    with connections[using].cursor() as cursor:
        cursor.execute(sql)
