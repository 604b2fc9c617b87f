"""Interrupts sidecar transactions with signals, and checks that the file is unlocked after each.

Run as ``python -m tests.support.locks.interrupted_sidecar FILE SECONDS``. It prints the number of
interruptions.
"""

import random
import sqlite3
import sys
import time
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

from coordination.connections.sqlite.sidecar import Sidecar
from tests.support.runtime.interrupt_timer import Interrupted, InterruptTimer


def _write(sidecar: Sidecar, deadline_ms: int) -> None:
    with sidecar.transaction(deadline_ms) as connection:
        connection.execute("INSERT INTO t VALUES (1)")


def main(file: str, seconds: str) -> None:
    sidecar = Sidecar("a", lambda: Path(file), ["CREATE TABLE t (n INTEGER)"], application=7)
    _write(sidecar, 1_000)
    other = sqlite3.connect(file, timeout=0, isolation_level=None)
    timer = InterruptTimer()
    interrupted, end = 0, time.monotonic() + float(seconds)
    with ThreadPoolExecutor(1) as thread:
        while time.monotonic() < end:
            try:
                timer.start(random.uniform(1e-6, 1e-4))
                _write(sidecar, 1_000)
                timer.cancel()
            except Interrupted:
                interrupted += 1
            other.execute("BEGIN IMMEDIATE")
            other.execute("ROLLBACK")
            thread.submit(_write, sidecar, 100).result()
    sys.stdout.write(f"{interrupted}\n")


if __name__ == "__main__":
    main(*sys.argv[1:])
