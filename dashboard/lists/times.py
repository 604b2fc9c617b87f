"""Parse the values of `since:` and `until:`: a duration, a date, a time of day or ISO 8601."""

from __future__ import annotations

import re
import unicodedata
from dataclasses import dataclass
from datetime import UTC, date, datetime, time, timedelta, tzinfo
from typing import Final

from django.utils.dateparse import parse_duration

from coordination.kernel.timestamps import to_us

_EPOCH: Final = datetime(1970, 1, 1, tzinfo=UTC)
_LATEST: Final = datetime(9000, 1, 1, tzinfo=UTC)
_LONGEST_MS: Final = 50 * 365 * 86_400_000
_UNIT_MS: Final = {
    "ms": 1,
    **dict.fromkeys(("s", "sec", "secs", "second", "seconds"), 1_000),
    **dict.fromkeys(("m", "min", "mins", "minute", "minutes"), 60_000),
    **dict.fromkeys(("h", "hr", "hrs", "hour", "hours"), 3_600_000),
    **dict.fromkeys(("d", "day", "days"), 86_400_000),
    **dict.fromkeys(("w", "week", "weeks"), 604_800_000),
}
_UNITS: Final = "|".join(sorted(_UNIT_MS, key=len, reverse=True))
_AMOUNT: Final = rf"(\d{{1,9}}(?:\.\d{{1,3}})?) ?({_UNITS})"
_DURATION: Final = re.compile(rf"(?:now)?-?((?:{_AMOUNT} ?)+)(?:ago)?")
_DAY: Final = r"today|yesterday|\d{4}[-/.]\d\d?[-/.]\d\d?"
_CLOCK: Final = r"\d\d?(?::\d\d(?::\d\d(?:[.,]\d+)?)?(?: ?[ap]m)?| ?[ap]m)"
_ZONE: Final = r"z|utc|[+-]\d\d:?(?:\d\d)?"
_MOMENT: Final = re.compile(rf"(?:({_DAY})(?:[t ]|$))?(?:({_CLOCK}) ?({_ZONE})?)?")

SPACED_TIME: Final = (
    rf"(?:(?:{_DAY}) )?(?:{_CLOCK})(?: ?(?:{_ZONE}))?|\d{{1,9}} ?(?:{_UNITS})(?: ago)?"
)
"""A regular expression for the times that people type with spaces and without quotation marks."""


@dataclass(frozen=True, slots=True, kw_only=True)
class TimeContext:
    """The reference times and time zone for parsing a filter time that lacks a date or zone."""

    now_ms: int
    zone: tzinfo = UTC
    since_ms: int | None = None
    """The time of the filter's `since:` term, if any.

    An `until:` time without a date means the first such time of day from `since_ms` on.
    """


def parse_ago_ms(text: str) -> int | None:
    """Parse a duration such as `15m`, `1h30m`, `2 hours ago` or `PT15M`, or return None."""
    text = _normalize(text)
    if text == "now":
        return 0
    if match := _DURATION.fullmatch(text):
        ms = sum(float(amount) * _UNIT_MS[unit] for amount, unit in re.findall(_AMOUNT, match[1]))
    elif re.fullmatch(r"pt?(\d{1,6}[wdhms]t?)+", text) and (span := parse_duration(text.upper())):
        ms = span / timedelta(milliseconds=1)
    else:
        return None
    return round(ms) if ms <= _LONGEST_MS else None


def parse_moment_ms(text: str, context: TimeContext, *, is_end: bool) -> int | None:
    """Parse a point in time to epoch milliseconds. Return None if the text is not one.

    Args:
        is_end: Whether the time ends a range. A date then stands for the end of that day.
    """
    text = _normalize(text)
    if re.fullmatch(r"\d{10}|\d{13}", text):
        return int(text.ljust(13, "0"))
    try:
        at = _parse_moment(text, context, is_end=is_end)
    except ValueError, OverflowError:
        return None
    return to_us(at.astimezone(UTC)) // 1000 if _EPOCH <= at < _LATEST else None


def iso_utc(ms: int) -> str:
    """Format epoch milliseconds as ISO 8601 in UTC, with a fraction only if there is one."""
    at = _EPOCH + timedelta(milliseconds=ms)
    return at.isoformat(timespec="milliseconds" if ms % 1000 else "seconds").replace("+00:00", "Z")


def _normalize(text: str) -> str:
    """Convert full-width characters to ASCII and letters to lower case."""
    return unicodedata.normalize("NFKC", text).strip().lower()


def _parse_moment(text: str, context: TimeContext, *, is_end: bool) -> datetime:
    match = _MOMENT.fullmatch(text) if text else None
    if match is None:
        at = datetime.fromisoformat(text.upper())
        if is_end and not {"t", " "} & set(text):
            at = datetime.combine(at.date(), time.max)
        return at if at.tzinfo else at.replace(tzinfo=context.zone)
    day, clock, offset = match.groups()
    zone = _parse_zone(offset) if offset else context.zone
    now = (_EPOCH + timedelta(milliseconds=context.now_ms)).astimezone(zone)
    of_day = _parse_clock(clock) if clock else time.max if is_end else time.min
    if day:
        return datetime.combine(_parse_day(day, now.date()), of_day, zone)
    if is_end and context.since_ms is not None:
        since = (_EPOCH + timedelta(milliseconds=context.since_ms)).astimezone(zone)
        at = datetime.combine(since.date(), of_day, zone)
        return at if at >= since else at + timedelta(days=1)
    at = datetime.combine(now.date(), of_day, zone)
    # A range starts in the past, but it may end later today.
    latest = now + timedelta(hours=12 if is_end else 0)
    return at if at <= latest else at - timedelta(days=1)


def _parse_zone(offset: str) -> tzinfo:
    return UTC if offset in {"z", "utc"} else time.fromisoformat(f"00:00{offset}").tzinfo or UTC


def _parse_day(text: str, today: date) -> date:
    if text.isalpha():
        return today - timedelta(days=text == "yesterday")
    return date(*map(int, re.findall(r"\d+", text)))


def _parse_clock(text: str) -> time:
    hour, *rest = text.rstrip("apm ").split(":")
    hours = int(hour)
    if text.endswith("m"):
        if not 1 <= hours <= 12:
            raise ValueError(text)
        hours = hours % 12 + (12 if text.endswith("pm") else 0)
    return time.fromisoformat(":".join((f"{hours:02}", *rest)))
