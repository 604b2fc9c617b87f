"""The result tables of the counter benchmarks."""

import statistics
from typing import ClassVar

from bench.counters.contended import CounterChunk
from bench.harness.chunks import Series
from bench.harness.column_table import ColumnTable


class UncontendedTable(ColumnTable):
    """Results for one process."""

    columns: ClassVar = {
        "speed": ("x INCR", ".3f"),
        "low": ("q1", ".3f"),
        "high": ("q3", ".3f"),
        "us": ("us/add", ",.1f"),
        "p50_us": ("p50 us", ",.0f"),
        "p99_us": ("p99 us", ",.0f"),
        "cpu_us": ("CPU us", ",.1f"),
        "operations": ("adds", ",d"),
        "violations": ("violated", "d"),
    }


def _fairness(series: Series) -> float:
    turns = [chunk for chunk in series.chunks if isinstance(chunk, CounterChunk)]
    return statistics.median(turn.fairness for turn in turns)


class ContendedTable(UncontendedTable):
    """Results for many processes that share one counter."""

    columns: ClassVar = UncontendedTable.columns | {"fairness": ("Jain", ".3f")}
    own: ClassVar = {"fairness": _fairness}
