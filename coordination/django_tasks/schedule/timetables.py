"""Computes when a periodic task is due. Times are microseconds since the epoch."""

import re
from dataclasses import dataclass
from typing import Final
from zoneinfo import ZoneInfo, ZoneInfoNotFoundError

from cronsim import CronSim, CronSimError

from coordination.exceptions import InvalidArgument
from coordination.kernel.durations import to_ms
from coordination.kernel.reprs import short_repr
from coordination.kernel.timestamps import from_us, to_us

CRON_FIELDS: Final = 5
"""The parser accepts seconds too, but then repeats or skips a daily run when the clocks change."""
FIELD_SIZES: Final = {"minute": 60, "hour": 24, "day of month": 31, "month": 12, "day of week": 7}
NICKNAMES: Final = {
    "@hourly": "0 * * * *",
    "@daily": "0 0 * * *",
    "@midnight": "0 0 * * *",
    "@weekly": "0 0 * * 0",
    "@monthly": "0 0 1 * *",
    "@yearly": "0 0 1 1 *",
    "@annually": "0 0 1 1 *",
}


@dataclass(frozen=True, slots=True)
class CronTimetable:
    """The times of a cron expression in a time zone."""

    expression: str
    zone: ZoneInfo

    def next_after(self, at_us: int) -> int:
        """Return the first due time after `at_us`."""
        return min(self._next_of(expression, at_us) for expression in self._readings())

    def oversized_steps(self) -> list[tuple[str, str]]:
        """Return the name and text of each field with a step that exceeds it, such as `*/90`."""
        fields = zip(FIELD_SIZES.items(), self.expression.split(), strict=True)
        return [
            (name, text)
            for (name, size), text in fields
            if any(int(step) > size for step in re.findall(r"/([0-9]+)", text))
        ]

    def _readings(self) -> list[str]:
        """Return the expressions whose times together are right when the clocks change.

        If the minute or hour starts with `*`, the parser drops the times of a skipped hour and
        doubles those of a repeated one. Written as ranges, each time is due once.
        """
        minute, hour, *days = self.expression.split()
        if hour in ("*", "*/1"):
            return [self.expression]
        once = " ".join([minute.replace("*", "0-59"), hour.replace("*", "0-23"), *days])
        return [once, self.expression] if minute.startswith("*") else [once]

    def _next_of(self, expression: str, at_us: int) -> int:
        times = CronSim(expression, from_us(at_us).astimezone(self.zone))
        # In an hour that is repeated, the parser can return a time of its first pass.
        return next(due_us for due_us in map(to_us, times) if due_us > at_us)

    def __str__(self) -> str:
        return f"{self.expression} in {self.zone}"


@dataclass(frozen=True, slots=True)
class IntervalTimetable:
    """The multiples of an interval, so that neither a delay nor a restart shifts later runs."""

    every_ms: int

    def next_after(self, at_us: int) -> int:
        """Return the first due time after `at_us`."""
        every_us = self.every_ms * 1000
        return (at_us // every_us + 1) * every_us

    def __str__(self) -> str:
        return f"every {self.every_ms} ms"


Timetable = CronTimetable | IntervalTimetable


def parse(*, cron: object, every: object, timezone: object, default_zone: str) -> Timetable:
    """Return the timetable for the arguments of `periodic`. Raises InvalidArgument."""
    if (cron is None) == (every is None):
        raise InvalidArgument(
            'periodic takes either cron= or every=, as in @periodic(cron="0 4 * * *") or '
            "@periodic(every=60)."
        )
    if cron is not None:
        return _parse_cron(cron, _parse_zone(default_zone if timezone is None else timezone))
    if timezone is not None:
        raise InvalidArgument(
            f"timezone={short_repr(timezone)} has no effect on every=. Remove it, or use cron=."
        )
    return IntervalTimetable(to_ms(every, what="every"))


def _parse_cron(cron: object, zone: ZoneInfo) -> CronTimetable:
    text = cron.strip() if isinstance(cron, str) else ""
    fields = NICKNAMES.get(text.lower(), text).split()
    timetable = CronTimetable(" ".join(fields), zone)
    if len(fields) != CRON_FIELDS:
        raise _invalid_cron(cron, "wrong number of fields")
    try:
        next(CronSim(timetable.expression, from_us(0)))
    except (CronSimError, TypeError, AssertionError) as error:  # the last two for "1#2/3"
        problem = str(error).lower() if isinstance(error, CronSimError) else "bad step"
        if "-" in text:
            problem += ". A range must ascend: write 6-7 for sat-sun, and 22-23,0-2 for 22-2"
        raise _invalid_cron(cron, problem) from None
    except StopIteration:
        raise _invalid_cron(cron, "no date matches") from None
    return timetable


def _invalid_cron(cron: object, problem: str) -> InvalidArgument:
    return InvalidArgument(
        f"cron={short_repr(cron)} is invalid: {problem}. Write a string with the minute (0-59), "
        'hour (0-23), day of month (1-31), month (1-12) and day of week (0-7), as in "0 4 * * *".'
    )


def _parse_zone(timezone: object) -> ZoneInfo:
    try:
        return ZoneInfo(str(timezone))
    except ZoneInfoNotFoundError, ValueError, OSError:
        raise InvalidArgument(
            f"timezone={short_repr(timezone)} is not in the time zone database. Use a name such "
            'as "Europe/Berlin".'
        ) from None
