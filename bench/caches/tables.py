"""The result tables of the cache benchmarks."""

from collections.abc import Callable
from typing import Any, ClassVar

from bench.harness.chunks import Series
from bench.harness.column_table import ColumnTable


class CostTable(ColumnTable):
    """The cost of one call relative to the baseline."""

    columns: ClassVar = {
        "cost": ("x base", ".3f"),
        "us": ("us/call", ",.2f"),
        "p50_us": ("p50 us", ",.1f"),
        "p99_us": ("p99 us", ",.1f"),
        "cpu_us": ("CPU us", ",.2f"),
        "operations": ("calls", ",d"),
    }
    own: ClassVar = {
        "p50_us": lambda series: series.percentile_us(50) / series.chunks[0].each,
        "p99_us": lambda series: series.percentile_us(99) / series.chunks[0].each,
    }

    def cost(self, name: str) -> float | None:
        """Return the case's time as a multiple of the baseline's."""
        speed = self.speed(name)
        return None if speed is None else 1 / speed

    def _common(self, name: str) -> dict[str, Callable[[Series], Any]]:
        return super()._common(name) | {"cost": lambda _: self.cost(name)}


class StampedeTable(ColumnTable):
    """How often a value was computed during a stampede."""

    columns: ClassVar = {
        "computed": ("computed", ",.2f"),
        "p50_ms": ("p50 ms", ",.1f"),
        "p99_ms": ("p99 ms", ",.1f"),
        "operations": ("keys", ",d"),
    }
    own: ClassVar = {"computed": lambda series: 1 + series.violations / series.operations}
