"""Eight processes that add to one counter. An agent loads this module and opens no client."""

import secrets
import time
from collections.abc import Sequence
from dataclasses import dataclass
from functools import partial
from typing import Any

from bench.counters.groups import groups
from bench.counters.implementation import CounterImplementation
from bench.harness.chunks import Case, Chunk
from bench.harness.fairness import jain
from bench.harness.forked_processes import Ready, run_forked

PROCESSES = 8
CHUNK_S = 0.4
TIMEOUT_S = 30


@dataclass(frozen=True, slots=True, kw_only=True)
class CounterChunk(Chunk):
    """One chunk of all processes. A violation is an addition that was lost or duplicated."""

    done: tuple[int, ...]
    """The number of calls made by each process."""

    @property
    def fairness(self) -> float:
        return jain(self.done)


class ContendedCounter:
    """Runs each chunk with new processes and a new counter."""

    chunk_s = CHUNK_S

    def __init__(self, implementation: CounterImplementation) -> None:
        self.name = implementation.name
        self._implementation = implementation

    def run(self, seconds: float) -> CounterChunk:
        counter = f"bench:{secrets.token_hex(6)}"
        work = partial(_count, self._implementation, counter, seconds)
        reports = run_forked([work] * PROCESSES, timeout_s=seconds + TIMEOUT_S)
        (value,) = run_forked([partial(_value, self._implementation, counter)], timeout_s=TIMEOUT_S)
        return summarize(reports, value, self._implementation.each)

    def repeat(self, operations: int) -> int:
        """Run one short chunk, regardless of `operations`."""
        return self.run(CHUNK_S / 4).operations


def cases() -> list[Case]:
    """Return a case for every implementation."""
    return [
        ContendedCounter(implementation) for group in groups().values() for implementation in group
    ]


def _count(
    implementation: CounterImplementation, counter: str, seconds: float, ready: Ready
) -> dict[str, Any]:
    operation = implementation.make(counter)
    operation()  # Connect and load the scripts.
    latencies: list[float] = []
    ready()
    cpu, started = time.process_time(), time.monotonic()
    now, due = started, started + seconds
    while now < due:
        operation()
        before, now = now, time.monotonic()
        latencies.append(now - before)
    cpu = time.process_time() - cpu
    return {"started": started, "ended": now, "cpu": cpu, "latencies": latencies}


def _value(implementation: CounterImplementation, counter: str, ready: Ready) -> int:
    return implementation.value(counter)


def summarize(reports: Sequence[dict[str, Any]], value: int, each: int) -> CounterChunk:
    """Combine the processes' reports and the counter's final value into a chunk."""
    done = tuple(len(report["latencies"]) for report in reports)
    expected = (sum(done) + len(done)) * each
    return CounterChunk(
        latencies=tuple(latency for report in reports for latency in report["latencies"]),
        elapsed=max(report["ended"] for report in reports)
        - min(report["started"] for report in reports),
        cpu=sum(report["cpu"] for report in reports),
        violations=abs(value - expected),
        each=each,
        done=done,
    )
