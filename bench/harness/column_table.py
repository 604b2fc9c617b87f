"""The base class of result tables with configurable columns."""

from collections.abc import Callable, Mapping
from dataclasses import dataclass
from typing import Any, ClassVar

from bench.harness.chunks import Series


@dataclass(slots=True, kw_only=True)
class ColumnTable:
    """A table of interleaved cases. `base` names the baseline case."""

    title: str
    base: str
    series: Mapping[str, Series]
    columns: ClassVar[Mapping[str, tuple[str, str]]] = {}
    """Figure → column heading and number format."""
    own: ClassVar[Mapping[str, Callable[[Series], Any]]] = {}
    """Figures that this table adds to or overrides in `_common`."""

    def speed(self, name: str) -> float | None:
        """Return how many times faster than the baseline a case is."""
        if name not in self.series or self.base not in self.series:
            return None
        return self.series[name].speed_against(self.series[self.base])

    def spread(self, name: str) -> tuple[float, float] | None:
        """Return the quartiles of `speed` over the cycles."""
        if name not in self.series or self.base not in self.series:
            return None
        return self.series[name].spread_against(self.series[self.base])

    def rows(self) -> list[dict[str, Any]]:
        """Return one row per case."""
        return [self._row(each) for each in self.series.values()]

    def _row(self, series: Series) -> dict[str, Any]:
        figures = {**self._common(series.name), **self.own}
        named = {figure: figures[figure](series) for figure in self.columns}
        return {"case": series.name, "cycles": len(series.chunks)} | named

    def _common(self, name: str) -> dict[str, Callable[[Series], Any]]:
        low, high = self.spread(name) or (None, None)
        return {
            "speed": lambda _: self.speed(name),
            "low": lambda _: low,
            "high": lambda _: high,
            "us": lambda series: series.per_operation_us,
            "p50_us": lambda series: series.percentile_us(50),
            "p99_us": lambda series: series.percentile_us(99),
            "p50_ms": lambda series: series.percentile_us(50) / 1e3,
            "p99_ms": lambda series: series.percentile_us(99) / 1e3,
            "max_ms": lambda series: series.percentile_us(100) / 1e3,
            "per_second": lambda series: 1e6 / series.per_operation_us,
            "cpu_us": lambda series: series.cpu_us,
            "operations": lambda series: series.operations,
            "violations": lambda series: series.violations,
            "cycles": lambda series: len(series.chunks),
        }

    def as_text(self) -> str:
        return format_table(self.title, self.columns, self.rows(), case_width=36, cell_width=10)


def format_table(
    title: str,
    columns: Mapping[str, tuple[str, str]],
    rows: list[dict[str, Any]],
    *,
    case_width: int,
    cell_width: int,
) -> str:
    """Return a table as text. `columns` maps each field to its heading and its number format."""

    def line(case: str, cells: list[str]) -> str:
        return case.ljust(case_width) + "".join(cell.rjust(cell_width) for cell in cells)

    lines = [title, line("case", [heading for heading, _ in columns.values()])]
    for row in rows:
        cells = [
            "-" if row[field] is None else format(row[field], style)
            for field, (_, style) in columns.items()
        ]
        lines.append(line(row["case"], cells))
    return "\n".join(lines)
