"""The app and its tasks. Each task has a queue of its own, and logs the time at which it ran."""

import os
import struct
import time
from collections.abc import Callable
from typing import Any

from celery import Celery
from django.db import connection

app: Any = Celery("bench")
app.config_from_object("django.conf:settings", namespace="CELERY")
app.set_default()  # the benchmarks' package has imported the repository's app

HAS_OUTBOX = bool(os.environ["BENCH_OUTBOX"])
_LOG = os.open(os.environ["BENCH_LOG"], os.O_WRONLY | os.O_APPEND)


def insert_row(table: str) -> None:
    """Insert a row that has the time."""
    with connection.cursor() as cursor:
        cursor.execute(f"INSERT INTO {table} VALUES (clock_timestamp())")


def _log_run() -> None:
    os.write(_LOG, struct.pack("d", time.monotonic()))


def _insert() -> None:
    insert_row("effects")
    _log_run()


def _once_if_installed(function: Callable[[], None]) -> Callable[[], object]:
    if not HAS_OUTBOX:
        return function
    from coordination import once

    return once(function)


_BODIES = {"empty": _log_run, "insert": _insert, "once": _once_if_installed(_insert)}
TASKS = {
    name: app.task(body, name=name, queue=f"{os.environ['BENCH_QUEUE']}.{name}")
    for name, body in _BODIES.items()
}
