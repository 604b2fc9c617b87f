"""The table of what a feature costs."""

from collections.abc import Mapping
from dataclasses import dataclass
from typing import Any

from bench.harness.chunks import Series
from bench.harness.column_table import format_table

COLUMNS = {
    "off_us": ("off us", ",.1f"),
    "on_us": ("on us", ",.1f"),
    "cost": ("cost %", ".1f"),
    "low": ("q1", ".1f"),
    "high": ("q3", ".1f"),
    "cycles": ("cycles", "d"),
}


@dataclass(slots=True, kw_only=True)
class CostTable:
    """Compares each case named "OPERATION, on" with the case "OPERATION, off"."""

    title: str
    series: Mapping[str, Series]

    def rows(self) -> list[dict[str, Any]]:
        """Return one row for each operation of which both cases were measured."""
        operations = [name.removesuffix(", on") for name in self.series if name.endswith(", on")]
        return [self._row(name) for name in operations if f"{name}, off" in self.series]

    def _row(self, operation: str) -> dict[str, Any]:
        off, on = self.series[f"{operation}, off"], self.series[f"{operation}, on"]
        low, high = off.spread_against(on)
        return {
            "case": operation,
            "off_us": off.per_operation_us,
            "on_us": on.per_operation_us,
            "cost": 100 * (off.speed_against(on) - 1),
            "low": 100 * (low - 1),
            "high": 100 * (high - 1),
            "cycles": len(on.chunks),
        }

    def as_text(self) -> str:
        return format_table(self.title, COLUMNS, self.rows(), case_width=36, cell_width=10)
