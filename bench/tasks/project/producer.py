"""Enqueues COUNT jobs that are PAUSE seconds apart, and prints how many it enqueued a second."""

import os
import sys
import time
from importlib import import_module

import django

if __name__ == "__main__":
    django.setup()
    enqueue = import_module(os.environ["BENCH_JOB"]).enqueue
    count, pause_s = int(sys.argv[1]), float(sys.argv[2])
    enqueue(time.monotonic())  # connects
    started = time.monotonic()
    for _ in range(count - 1):
        if pause_s:
            time.sleep(pause_s)
        enqueue(time.monotonic())
    sys.stdout.write(str((count - 1) / (time.monotonic() - started)))
