"""The dashboard benchmark's result tables."""

from collections.abc import Mapping
from dataclasses import dataclass, field
from typing import Any

from bench.dashboard.figures import Figures
from bench.harness.column_table import format_table

LATENCY_COLUMNS = {
    "p50_ms": ("p50 ms", ",.0f"),
    "p95_ms": ("p95 ms", ",.0f"),
    "p99_ms": ("p99 ms", ",.0f"),
    "changes": ("changes", ",.0f"),
    "unpainted": ("unpainted", ",.0f"),
    "events_per_second": ("events/s", ",.0f"),
    "lag_p50_ms": ("lag p50", ",.0f"),
    "lag_max_ms": ("lag max", ",.0f"),
}
COST_COLUMNS = {
    "queries_per_second": ("queries/s", ",.2f"),
    "bank_queries_per_second": ("bank q/s", ",.2f"),
    "connections_per_second": ("connect/s", ",.2f"),
    "commands_per_second": ("Redis/s", ",.2f"),
    "cpu_percent": ("CPU %", ",.2f"),
    "frames_per_second": ("frames/s", ",.2f"),
    "events_per_second": ("events/s", ",.2f"),
}


@dataclass(slots=True, kw_only=True)
class FigureTable:
    """A table of cases that were measured one after the other."""

    title: str
    columns: Mapping[str, tuple[str, str]]
    """Figure → column heading and number format."""
    cases: dict[str, Figures] = field(default_factory=dict)

    def figure(self, case: str, name: str) -> float | None:
        """Return one figure, or None if it was not measured."""
        return self.cases.get(case, {}).get(name)

    def rows(self) -> list[dict[str, Any]]:
        """Return one row per case."""
        return [
            {"case": case} | {name: self.figure(case, name) for name in self.columns}
            for case in self.cases
        ]

    def as_text(self) -> str:
        width = max([24, *map(len, self.cases)])
        return format_table(self.title, self.columns, self.rows(), case_width=width, cell_width=11)
