"""Turns the dashboard benchmark's readings into figures. Pure."""

from bisect import bisect_left
from collections.abc import Mapping, Sequence
from dataclasses import dataclass

Figures = dict[str, float | None]


@dataclass(frozen=True, slots=True, kw_only=True)
class Totals:
    """Running totals by name, read at one time in seconds."""

    at: float
    counts: Mapping[str, float]

    def rates_since(self, earlier: Totals) -> Figures:
        """Return the increase per second of each total."""
        seconds = self.at - earlier.at
        return {name: (self.counts[name] - old) / seconds for name, old in earlier.counts.items()}


def percentile(values: Sequence[float], percent: int) -> float | None:
    """Return the nearest-rank percentile, or None without values."""
    rank = -(-len(values) * percent // 100)
    return sorted(values)[rank - 1] if values else None


def paint_delays(changes: Mapping[int, float], paints: Sequence[tuple[int, float]]) -> list[float]:
    """Return the time from each change of a rising counter to the first frame that includes it.

    `changes` maps a value to the time of the change. `paints` has each frame's value and time, in
    order. A frame also includes the values that it skips. Changes that no frame includes are left
    out.
    """
    values = [value for value, _ in paints]
    return [
        paints[index][1] - changed_at
        for value, changed_at in changes.items()
        if (index := bisect_left(values, value)) < len(paints)
    ]


def ratios(many: Figures, one: Figures) -> Figures:
    """Divide each figure of `many` by that of `one`. Zero stayed the same if both are zero."""
    return {name: _ratio(value, one[name]) for name, value in many.items()}


def _ratio(value: float | None, base: float | None) -> float | None:
    if value is None or base is None:
        return None
    if base == 0:
        return 1.0 if value == 0 else None
    return value / base
