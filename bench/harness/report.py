"""The benchmark report: tables and failures, as text or JSON."""

import json
import os
from collections.abc import Mapping
from dataclasses import dataclass
from textwrap import fill
from typing import Any, Protocol

from bench.harness.chunks import Series
from bench.harness.failures import is_missing_software
from bench.harness.server_costs import Cost

WIDTH = 117


@dataclass(slots=True, kw_only=True)
class Table:
    """A table of interleaved cases. Speeds are relative to the case named `base`."""

    title: str
    base: str
    series: Mapping[str, Series]
    costs: dict[str, Cost]

    def speed(self, name: str) -> float:
        """Return how many times faster than the baseline a case is."""
        return self.series[name].speed_against(self.series[self.base])

    def rows(self) -> list[dict[str, Any]]:
        """Return one row per case, with durations in microseconds."""
        return [self._row(each) for each in self.series.values()]

    def _row(self, series: Series) -> dict[str, Any]:
        cost = self.costs.get(series.name)
        return {
            "case": series.name,
            "speed": self.speed(series.name),
            "us": series.per_operation_us,
            "p50_us": series.percentile_us(50),
            "p99_us": series.percentile_us(99),
            "cpu_us": series.cpu_us,
            "per_second": 1e6 / series.per_operation_us,
            "operations": series.operations,
            "cycles": len(series.chunks),
            "commits": cost and cost.commits,
            "fsyncs": cost and cost.flushes,
            "messages": cost and cost.messages,
        }

    def as_text(self) -> str:
        head = (
            f"{'case':<36}{'x raw':>8}{'us/op':>10}{'op/s':>8}{'p50 us':>10}{'p99 us':>10}"
            f"{'CPU us':>8}{'commits':>9}{'fsyncs':>8}{'messages':>10}"
        )
        return "\n".join([self.title, head, *(_line(row) for row in self.rows())])


class Rows(Protocol):
    """Any table of a report."""

    title: str

    def rows(self) -> list[dict[str, Any]]:
        """Return one row per case."""

    def as_text(self) -> str:
        """Return the table as text."""


class Report:
    """Prints the results of one part: text as it arrives, or one JSON document at the end."""

    def __init__(self, *, as_json: bool) -> None:
        self.failures: list[str] = []
        self._as_json = as_json
        self._notes = ""
        self._surroundings = ""
        self._load_before = 0.0
        self._tables: list[Rows] = []

    @property
    def skipped(self) -> list[str]:
        """Return the failures of the cases that need software which is not installed."""
        return [failure for failure in self.failures if is_missing_software(failure)]

    @property
    def broken(self) -> list[str]:
        """Return the failures that make the command fail."""
        return [failure for failure in self.failures if not is_missing_software(failure)]

    def begin(self, notes: str, surroundings: str) -> None:
        """Report the method, and the machine and versions."""
        self._notes = " ".join(notes.split())
        self._surroundings = surroundings
        self._load_before = os.getloadavg()[0]
        paragraphs = [self._notes, *surroundings.splitlines()]
        self._print_text(*(fill(paragraph, WIDTH) for paragraph in paragraphs))

    def add(self, table: Rows) -> None:
        """Report a complete table."""
        self._tables.append(table)
        self._print_text(table.as_text())

    def finish(self) -> None:
        """Report the machine's load and the failures."""
        load_after = os.getloadavg()[0]
        if self._as_json:
            print(json.dumps(self._document(load_after), indent=2), flush=True)
            return
        self._print_text(f"load average {self._load_before:.1f} before, {load_after:.1f} after")
        for heading, failures in (("skipped", self.skipped), ("BROKEN", self.broken)):
            if failures:
                self._print_text(heading, *(f"  {failure}" for failure in failures))

    def _print_text(self, *lines: str) -> None:
        if not self._as_json:
            print(*lines, sep="\n", end="\n\n", flush=True)

    def _document(self, load_after: float) -> dict[str, Any]:
        return {
            "notes": self._notes,
            "surroundings": self._surroundings,
            "load": [self._load_before, load_after],
            "tables": [{"title": table.title, "cases": table.rows()} for table in self._tables],
            "skipped": self.skipped,
            "broken": self.broken,
        }


def _line(row: Mapping[str, Any]) -> str:
    return (
        f"{row['case']:<36}{row['speed']:>8.3f}{row['us']:>10,.0f}{row['per_second']:>8,.0f}"
        f"{row['p50_us']:>10,.0f}{row['p99_us']:>10,.0f}{row['cpu_us']:>8,.0f}"
        f"{_count(row['commits']):>9}{_count(row['fsyncs']):>8}{_count(row['messages']):>10}"
    )


def _count(value: float | None) -> str:
    return "-" if value is None else f"{value:.1f}"
