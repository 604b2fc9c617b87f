"""Blocks that write with the ORM, beside Django's own `atomic()`. An agent loads this module."""

from collections.abc import Sequence
from functools import partial

from django.conf import settings
from django.db import connections, transaction

from bench.harness.chunks import Case
from bench.harness.threaded_case import Operation, ThreadedCase
from bench.orm_rows import update_row
from bench.rows import row_ids
from bench.transactions import handwritten_blocks
from bench.transactions.case_names import (
    BLOCK,
    BLOCK_CELERY,
    PLAIN_TASK,
    TWO_PHASE,
    TWO_PHASE_TASK,
    WITH_SETTING,
    WITHOUT_SETTING,
)
from bench.transactions.completion import prepared, wait_for_none
from config.celery import app
from coordination import distributed_atomic

ALIASES = ("default", "bank_a")
CHUNK_S = 0.2

_rows = row_ids()


def cases(connection_use: str, *written: str) -> list[Case]:
    """Return the cases that fit this process's settings. `connection_use` is "open" or "new"."""

    def update() -> None:
        row = next(_rows)
        for using in written:
            update_row(using, row)

    operations: dict[str, Operation] = {}
    if "ATOMIC_DATABASES" in settings.COORDINATION:
        operations[WITH_SETTING] = transaction.atomic(update)
    else:
        operations[WITHOUT_SETTING] = _in_nested_atomic(written, update)
        operations[BLOCK] = distributed_atomic(*ALIASES, name="bench")(update)
        if written == ALIASES:
            operations[BLOCK_CELERY] = _update_with_worker
            operations |= _handwritten()
    return [
        _case(name, operation, reconnects=connection_use == "new")
        for name, operation in operations.items()
    ]


def _in_nested_atomic(written: Sequence[str], operation: Operation) -> Operation:
    for using in written:
        operation = transaction.atomic(using=using)(operation)
    return operation


def _handwritten() -> dict[str, Operation]:
    def commit(prepare: handwritten_blocks.Prepare, *, records_decision: bool) -> Operation:
        return lambda: handwritten_blocks.commit(
            next(_rows), prepare, records_decision=records_decision
        )

    app.set_current()
    return {
        TWO_PHASE: commit(handwritten_blocks.prepare_here, records_decision=True),
        PLAIN_TASK: commit(handwritten_blocks.prepare_in_plain_task, records_decision=False),
        TWO_PHASE_TASK: commit(handwritten_blocks.prepare_in_connected_task, records_decision=True),
    }


def _update_with_worker() -> None:
    row = next(_rows)
    with distributed_atomic("default") as tx:
        update_row("default", row)
        tx.enlist("bench.worker.orm", row=row)


def _case(name: str, operation: Operation, *, reconnects: bool) -> Case:
    def run() -> None:
        if reconnects:
            connections.close_all()
        operation()

    settle = partial(wait_for_none, prepared)
    return ThreadedCase(name, lambda *_: run, chunk_s=CHUNK_S, settle=settle)
