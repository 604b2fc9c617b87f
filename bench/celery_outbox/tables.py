"""Sets the outbox beside plain Celery, by time and by CPU time. Pure."""

import statistics
from collections.abc import Callable, Mapping
from dataclasses import replace

from bench.celery_outbox.workloads import BACKLOGS, BULK_TASKS
from bench.harness.chunks import Chunk, Series
from bench.harness.ratio_table import Durations, Pairing, RatioTable

PLAIN = "plain Celery"
OUTBOX = "outbox"
LABELS = {
    "transaction": "a transaction with a row and a task",
    "bulk": f"a transaction with a row and {BULK_TASKS:,} tasks",
    "call": "`delay()` outside a transaction",
    "empty": "running empty tasks",
    "insert": "running tasks of one INSERT",
    "once": "the same with `@once`",
}

Results = Mapping[str, Mapping[str, Series]]
"""For each workload, the turns of each site that could run it."""


def ratio_tables(results: Results, *, broker: str) -> tuple[RatioTable, RatioTable]:
    """Return the table of times, and the table of CPU time for each call or task."""
    by_time = RatioTable(f"Celery's tasks on {broker}")
    by_cpu = RatioTable(f"Celery's tasks on {broker}, by CPU time")
    for workload, label in LABELS.items():
        series = results.get(workload, {})
        row = Pairing(label=label, case=OUTBOX, peer=PLAIN)
        by_time.add(replace(row, is_rate=workload in BACKLOGS), _durations(series, _median_s))
        by_cpu.add(row, _durations(series, _cpu_s))
    return by_time, by_cpu


def _durations(series: Mapping[str, Series], figure: Callable[[Chunk], float]) -> Durations:
    return {name: [figure(chunk) for chunk in turns.chunks] for name, turns in series.items()}


def _median_s(chunk: Chunk) -> float:
    return statistics.median(chunk.latencies) / chunk.each


def _cpu_s(chunk: Chunk) -> float:
    return chunk.cpu / chunk.operations
