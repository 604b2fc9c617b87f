"""The table that sets each of Concord's cases beside its own alternative and floor.

The alternative, or `peer`, is what a project would use instead. A floor is the least code that
stores what Concord's guarantee needs. It has no deadlines, retries or recovery.
"""

import statistics
from collections.abc import Iterable, Mapping, Sequence
from dataclasses import dataclass, field
from typing import Any

from bench.harness.chunks import Series

Durations = Mapping[str, Sequence[float]]
"""For each case, the seconds that one operation took in each cycle."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Pairing:
    """One row. `case`, `peer` and `floor` name cases that took turns."""

    label: str
    case: str
    peer: str
    floor: str | None = None
    is_rate: bool = False
    """Whether to show operations a second instead of the duration of one."""

    @property
    def names(self) -> tuple[str, ...]:
        return (self.case, self.peer, self.floor) if self.floor else (self.case, self.peer)


@dataclass(slots=True)
class RatioTable:
    """Prints as Markdown, in the shape of the tables in docs/benchmarks.md."""

    title: str
    _rows: list[tuple[Pairing, dict[str, Any]]] = field(default_factory=list)

    def add(self, pairing: Pairing, durations: Durations) -> None:
        """Add a row. A figure is None if one of its cases could not run."""
        own = durations.get(pairing.case, ())
        row = {
            "case": pairing.label,
            "ms": 1000 * statistics.median(own) if own else None,
            "to_peer": _speed(own, durations.get(pairing.peer, ())),
            "to_floor": _speed(own, durations.get(pairing.floor or "", ())),
        }
        self._rows.append((pairing, row))

    def add_series(self, pairings: Iterable[Pairing], series: Mapping[str, Series]) -> None:
        """Add rows for interleaved cases."""
        durations = {
            name: [chunk.per_operation for chunk in each.chunks] for name, each in series.items()
        }
        for pairing in pairings:
            self.add(pairing, durations)

    def rows(self) -> list[dict[str, Any]]:
        return [row for _, row in self._rows]

    def as_text(self) -> str:
        heading = ["case", "Concord", "alternative", "ratio", "floor", "ratio"]
        lines = [heading, ["---"] * len(heading), *(_cells(*row) for row in self._rows)]
        if not any(pairing.floor for pairing, _ in self._rows):
            lines = [cells[:-2] for cells in lines]
        return "\n".join([self.title, *(f"| {' | '.join(cells)} |" for cells in lines)])


def duration_s(figure: float | None, *, is_rate: bool) -> float:
    """Convert operations a second, or milliseconds, to seconds."""
    assert figure is not None
    return 1 / figure if is_rate else figure / 1000


def _speed(own: Sequence[float], other: Sequence[float]) -> float | None:
    if not (own and other):
        return None
    return statistics.median(theirs / ours for ours, theirs in zip(own, other, strict=True))


def _cells(pairing: Pairing, row: Mapping[str, Any]) -> list[str]:
    return [
        pairing.label,
        _figure(row["ms"], is_rate=pairing.is_rate),
        pairing.peer,
        _ratio(row["to_peer"]),
        pairing.floor or "-",
        _ratio(row["to_floor"]),
    ]


def _figure(ms: float | None, *, is_rate: bool) -> str:
    if ms is None:
        return "-"
    if is_rate:
        return f"{1000 / ms:,.0f} a second"
    return f"{ms:,.2f} ms" if ms < 1 else f"{ms:,.1f} ms"


def _ratio(speed: float | None) -> str:
    return "-" if speed is None else f"{speed:.2f}"
