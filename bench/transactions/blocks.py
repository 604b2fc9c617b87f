"""`distributed_atomic()` on the coordinator's database and another, beside nested `atomic()`."""

from collections.abc import Callable, Sequence

from django.db import connections, transaction

from bench.harness.chunks import Case
from bench.harness.threaded_case import ThreadedCase
from bench.rows import UPDATE, row_ids
from bench.transactions.case_names import BLOCK_ONE, NESTED_ONE
from coordination import distributed_atomic

ALIASES = ("default", "bank_a")


def one_written_cases(*, chunk_s: float) -> list[Case]:
    """Return the cases that open both databases and write to one."""
    return [
        ThreadedCase(NESTED_ONE, lambda *_: _in_nested_atomic(ALIASES[:1]), chunk_s=chunk_s),
        ThreadedCase(BLOCK_ONE, lambda *_: in_block(ALIASES[:1]), chunk_s=chunk_s),
    ]


def in_block(written: Sequence[str]) -> Callable[[], None]:
    """Return an operation that updates a row in each of the databases `written`."""
    return distributed_atomic(*ALIASES, name="bench")(_updates(written))


def _in_nested_atomic(written: Sequence[str]) -> Callable[[], None]:
    operation = _updates(written)
    for using in ALIASES:
        operation = transaction.atomic(using=using)(operation)
    return operation


def _updates(written: Sequence[str]) -> Callable[[], None]:
    rows = row_ids()

    def update() -> None:
        row = next(rows)
        for using in written:
            with connections[using].cursor() as cursor:
                cursor.execute(UPDATE, (row,))

    return update
