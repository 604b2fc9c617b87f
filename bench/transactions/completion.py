"""Waits until all decided transactions are applied, which counts towards a chunk's time."""

import time
from collections.abc import Callable

from django.db import connection

PAUSE_S, TIMEOUT_S = 0.002, 20
PENDING = "SELECT count(*) FROM concord_transaction WHERE next_at IS NOT NULL"
PREPARED = "SELECT count(*) FROM pg_prepared_xacts"


class NeverApplied(Exception):
    """Transactions were still pending after the timeout."""


def pending() -> int:
    """Return the number of Concord transactions that have not completed."""
    return _count(PENDING)


def prepared() -> int:
    """Return the number of prepared transactions in all databases."""
    return _count(PREPARED)


def wait_for_none(remaining: Callable[[], int]) -> None:
    """Wait until `remaining()` is 0. Raises NeverApplied after `TIMEOUT_S`."""
    due = time.monotonic() + TIMEOUT_S
    while count := remaining():
        if time.monotonic() > due:
            raise NeverApplied(f"{count} transactions are still pending after {TIMEOUT_S} s")
        time.sleep(PAUSE_S)


def _count(sql: str) -> int:
    with connection.cursor() as cursor:
        cursor.execute(sql)
        count: int = cursor.fetchone()[0]
    return count
