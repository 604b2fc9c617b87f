"""One process that repeatedly acquires the lock, holds it briefly, and records the times."""

import os
import time
from dataclasses import dataclass
from pathlib import Path
from typing import Any

from bench.harness.forked_processes import Ready
from bench.locks.contention_stats import Record
from bench.locks.implementation import LockImplementation

HOLD_S = 0.001
WARM_UP_GRANTS = 2


@dataclass(frozen=True, slots=True, kw_only=True)
class Round:
    """The parameters that all contenders of a chunk share."""

    implementation: LockImplementation
    lock: str
    inside: Path
    """A file that exists while a process holds the lock."""
    seconds: float


def contend(round_: Round, ready: Ready) -> dict[str, Any]:
    """Contend for the lock until the round is over, and return the recorded times."""
    hold = round_.implementation.make()
    with hold(f"{round_.lock}:{os.getpid()}"):
        pass  # Connect and load the scripts.
    ready()
    for _ in range(WARM_UP_GRANTS):  # Open the connections that only a waiter needs.
        with hold(round_.lock):
            time.sleep(HOLD_S)
    records: list[Record] = []
    overlaps = 0
    ready()
    cpu, started = time.process_time(), time.monotonic()
    due = started + round_.seconds
    while (requested := time.monotonic()) < due:
        with hold(round_.lock):
            acquired = time.monotonic()
            overlaps += not _enters_alone(round_.inside)
            time.sleep(HOLD_S)
            round_.inside.unlink(missing_ok=True)
            released = time.monotonic()
        records.append((requested, acquired, released))
    return {"records": records, "due": due, "cpu": time.process_time() - cpu, "met": overlaps}


def _enters_alone(inside: Path) -> bool:
    try:
        os.close(os.open(inside, os.O_CREAT | os.O_EXCL))
    except FileExistsError:
        return False
    return True
