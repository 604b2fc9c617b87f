"""Conversions to epoch milliseconds, the unit in which the dashboard compares all times."""

from __future__ import annotations

from datetime import datetime

from django.utils import timezone

from coordination.kernel.timestamps import to_us
from coordination.runtime import clock


def now_ms() -> int:
    """Return the web process's current time in milliseconds since the epoch."""
    return clock.time_ms()


def to_datetime(value: datetime | str | None) -> datetime | None:
    """Convert a datetime or an ISO 8601 string to an aware datetime.

    The ORM returns naive datetimes when `USE_TZ` is off.
    """
    if value is None or value == "":
        return None
    at = datetime.fromisoformat(value) if isinstance(value, str) else value
    return timezone.make_aware(at) if at.tzinfo is None else at


def epoch_us(value: datetime | str | None) -> int | None:
    """Convert a datetime or an ISO 8601 string to exact microseconds since the epoch."""
    at = to_datetime(value)
    return None if at is None else to_us(at)


def epoch_ms(value: datetime | str | None) -> int | None:
    """Convert a datetime or an ISO 8601 string to milliseconds since the epoch, rounded down."""
    exact = epoch_us(value)
    return None if exact is None else exact // 1000
