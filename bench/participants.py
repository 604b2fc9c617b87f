"""The benchmark's participants. Each runs one UPDATE."""

from django.db import connections

from bench.orm_rows import update_row
from bench.rows import UPDATE
from coordination import participant
from coordination.transactions.participants.context import Context


def _add_one(using: str, row: int) -> None:
    with connections[using].cursor() as cursor:
        cursor.execute(UPDATE, (row,))


@participant("bench.inline.a", using="bank_a")
@participant("bench.worker.a", using="bank_a")
def add_a(ctx: Context, row: int, note: str = "") -> None:
    _add_one("bank_a", row)


@participant("bench.inline.b", using="bank_b")
@participant("bench.worker.b", using="bank_b")
def add_b(ctx: Context, row: int, note: str = "") -> None:
    _add_one("bank_b", row)


@participant("bench.worker.orm", using="bank_a")
def add_with_orm(ctx: Context, row: int) -> None:
    update_row("bank_a", row)


@participant("bench.inline.home", using="default")
def add_home(ctx: Context, row: int) -> None:
    """Update the coordinator's own database, which lets this branch be the last resource."""
    _add_one("default", row)
