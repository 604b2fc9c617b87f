"""The result tables of the scaling benchmark, one for each broker."""

from collections.abc import Mapping
from typing import ClassVar

from bench.harness.chunks import Series
from bench.harness.column_table import ColumnTable

WORKER_COUNTS = (1, 2, 4)


class ScalingTable(ColumnTable):
    """Results for one broker."""

    columns: ClassVar = {
        "speed": ("x 1 worker", ".2f"),
        "low": ("q1", ".2f"),
        "high": ("q3", ".2f"),
        "per_second": ("tx/s", ",.1f"),
        "p50_ms": ("p50 ms", ",.0f"),
        "p99_ms": ("p99 ms", ",.0f"),
        "cycles": ("cycles", "d"),
    }


def case_name(broker: str, workers: int) -> str:
    """Return the name of the case with this many workers on a broker."""
    return f"{broker}, {workers} worker{'s' if workers > 1 else ''}"


def table_of(broker: str, series: Mapping[str, Series]) -> ScalingTable:
    """Return the table of those cases of a broker that were measured."""
    names = [case_name(broker, workers) for workers in WORKER_COUNTS]
    return ScalingTable(
        title=f"transactions through Celery (broker: {broker})",
        base=case_name(broker, 1),
        series={name: series[name] for name in names if name in series},
    )
