"""The baseline's Celery tasks: hand-written two-phase commit, with results in Redis."""

import os
from functools import cache
from typing import Any

from celery import shared_task
from django.db import connections

from bench import floor_tables
from bench.rows import UPDATE
from config.settings import NODE

PREPARE, FINISH = f"{NODE}.prepare", f"{NODE}.finish"

_own_connection = cache(floor_tables.connect)


@shared_task(name="bench.naive.prepare", queue=PREPARE, ignore_result=False)
def prepare(using: str, gid: str, row: int) -> bool:
    """Update the row and prepare the transaction."""
    with connections[using].cursor() as cursor:
        cursor.execute("BEGIN")
        cursor.execute(UPDATE, (row,))
        cursor.execute(f"PREPARE TRANSACTION '{gid}'")
    return True


@shared_task(name="bench.naive.prepare_connected", queue=PREPARE, ignore_result=False)
def prepare_connected(gid: str, row: int) -> bool:
    """Run like `prepare` in `bank_a`, on a connection that Celery does not close after the task."""
    sql = f"BEGIN; {UPDATE % row}; PREPARE TRANSACTION '{gid}'"
    _own_connection(os.environ["BANK_A_URL"]).execute(sql, prepare=False)
    return True


@shared_task(name="bench.naive.commit", queue=FINISH, ignore_result=False)
def commit(using: str, gid: str) -> bool:
    """Commit the prepared transaction."""
    with connections[using].cursor() as cursor:
        cursor.execute(f"COMMIT PREPARED '{gid}'")
    return True


@shared_task(name="bench.naive.all", queue=FINISH, ignore_result=False)
def every(results: list[Any]) -> bool:
    """Return whether all tasks of the chord succeeded."""
    return all(results)
