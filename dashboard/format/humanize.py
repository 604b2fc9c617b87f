"""Format numbers, durations and times for display. Mirrored in `format.js`.

Units are translated into the active language immediately, not lazily. A result must therefore not
be shared between viewers, who may use different languages.
"""

from __future__ import annotations

from django.utils.translation import gettext as _

from coordination.base.admin.durations import duration as duration  # noqa: PLC0414 - re-exported
from coordination.base.admin.durations import span as span  # noqa: PLC0414 - re-exported
from coordination.kernel.timestamps import nearest_datetime


def micros(us: int) -> str:
    """Format microseconds as `0`, `0.4 ms`, `126 ms` or `2.1 s`."""
    if us == 0:
        return "0"
    if us < 10_000:
        return _("{milliseconds} ms").format(milliseconds=f"{us / 1_000:.1f}")
    return span(round(us / 1_000))


def clock(ms: int | None, *, exact: bool = True) -> str:
    """Format a timestamp as the time of day in UTC, with milliseconds if `exact`."""
    if ms is None:
        return ""
    return nearest_datetime(ms * 1000).time().isoformat("milliseconds" if exact else "seconds")


def date_time(ms: int) -> str:
    """Format a timestamp as `2026-11-23 12:03:21` in UTC."""
    return f"{nearest_datetime(ms * 1000):%Y-%m-%d %H:%M:%S}"


def iso(ms: int) -> str:
    """Format a timestamp as `2026-11-23T12:03:21.000Z`."""
    return nearest_datetime(ms * 1000).isoformat(timespec="milliseconds").replace("+00:00", "Z")


def rate(value: float | None) -> str:
    """Format a rate as `0`, `0.4` or `212`, or as a dash if it is unknown."""
    if value is None:
        return "–"  # noqa: RUF001 - as people write it
    return f"{value:.1f}" if 0 < value < 10 else f"{value:,.0f}"


def number(value: int) -> str:
    """Format an integer as `9,604`."""
    return f"{value:,}"


def capped(value: int, limit: int) -> str:
    """Format a count, as `1,000+` if it exceeds the limit at which counting stopped."""
    return f"{limit:,}+" if value > limit else f"{value:,}"
