"""Keeps the last value of each part of the overview, for when a later read fails or times out."""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import dataclass
from typing import Final

import django.db

from coordination import conf
from coordination.exceptions import CoordinationError

from ..database import QueryTimeoutError
from ..format.timestamps import now_ms

_UNREADABLE: Final = (django.db.Error, QueryTimeoutError, CoordinationError)


@dataclass(frozen=True, slots=True)
class FigureReading[Value]:
    """A current or outdated value. It is None if no read has succeeded in this process."""

    value: Value | None = None
    last_read_ms: int | None = None
    """When an outdated value was read. None for a current one, so that a reread is no change."""


class LastReadings[Value]:
    """The result of the last successful read for each name."""

    def __init__(self) -> None:
        self._readings: dict[str, FigureReading[Value]] = {}
        conf.when_changed(self._readings.clear)  # the settings decide how errors are masked

    def read(self, name: str, query: Callable[[], Value | None]) -> FigureReading[Value]:
        """Return the query's result, or the last one if it returns None or its server fails."""
        started_ms = now_ms()
        try:
            value = query()
        except _UNREADABLE:
            value = None
        if value is None:
            return self.last(name)
        self._readings[name] = FigureReading(value, last_read_ms=started_ms)
        return FigureReading(value)

    def last(self, name: str) -> FigureReading[Value]:
        """Return the last result, marked as outdated."""
        return self._readings.get(name, FigureReading())
