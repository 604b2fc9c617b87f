"""The app, and a task that inserts one row."""

import os
from typing import Any

from celery import Celery
from django.db import connection

app: Any = Celery("bench")
app.config_from_object("django.conf:settings", namespace="CELERY")
app.set_default()  # the benchmarks' package has imported the repository's app


def insert_row(table: str = "effects") -> None:
    """Insert a row that has the time."""
    with connection.cursor() as cursor:
        cursor.execute(f"INSERT INTO {table} VALUES (clock_timestamp())")


if os.environ["BENCH_ONCE"]:
    from coordination import once

    insert = app.task(once(insert_row))
else:
    insert = app.task(insert_row)
