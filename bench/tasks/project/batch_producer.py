"""Enqueues 1 job and then COUNT in one call, and prints how many that call enqueued a second."""

import os
import sys
import time
from importlib import import_module

import django
from django.db import transaction

if __name__ == "__main__":
    django.setup()
    enqueue_batch = import_module(os.environ["BENCH_JOB"]).enqueue_batch
    count = int(sys.argv[1])
    enqueue_batch([{"sent_at": time.monotonic()}])  # connects
    started = time.monotonic()
    with transaction.atomic():
        enqueue_batch({"sent_at": started} for _ in range(count))
    sys.stdout.write(str(count / (time.monotonic() - started)))
