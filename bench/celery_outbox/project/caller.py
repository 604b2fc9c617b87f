"""Sends tasks in and outside transactions, and prints the median milliseconds of each kind."""

import os
import statistics
import sys
import timeit

import django
from django.db import transaction

from bench.celery_outbox.project.tasks import insert, insert_row


def place_order() -> None:
    """Commit one row and send one task."""
    with transaction.atomic():
        insert_row("orders")
        if os.environ["BENCH_OUTBOX"]:
            insert.delay()
        else:
            insert.delay_on_commit()


def main(count: int) -> None:
    """Make `count` calls of each kind."""
    django.setup()
    for call in (place_order, insert.delay):
        print(1000 * statistics.median(timeit.repeat(call, number=1, repeat=count)))


if __name__ == "__main__":
    main(int(sys.argv[1]))
