"""The callers of one group of workers. An agent loads this module."""

import time
from functools import partial

from bench.harness.chunks import Case, CaseFailed
from bench.harness.threaded_case import ThreadedCase
from bench.rows import row_ids
from bench.transactions.completion import pending, wait_for_none
from bench.transactions.concord import Concord
from coordination.workers.heartbeats.stores.backends import get_heartbeat_store

CALLERS = 16
CHUNK_S = 2.5
"""Long enough that the start and the end of a chunk, when some workers are idle, count little."""
START_TIMEOUT_S, PAUSE_S = 120, 0.1


def cases(name: str, workers: str) -> list[Case]:
    """Wait until all workers of the group have started, and return the group's case."""
    _wait_for_workers(int(workers))
    settle = partial(wait_for_none, pending)
    return [ThreadedCase(name, _make, threads=CALLERS, chunk_s=CHUNK_S, settle=settle)]


def _make(part: int, parts: int) -> Concord:
    return Concord(("bench.waiting.a", "bench.waiting.b"), row_ids(part, parts))


def _wait_for_workers(count: int) -> None:
    heartbeats = get_heartbeat_store()
    assert heartbeats is not None
    due = time.monotonic() + START_TIMEOUT_S
    while (started := len(heartbeats.read())) < count:
        if time.monotonic() > due:
            raise CaseFailed(f"only {started} of {count} workers started in {START_TIMEOUT_S} s")
        time.sleep(PAUSE_S)
