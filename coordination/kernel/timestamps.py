"""Converts between aware datetimes and the stores' timestamps, in microseconds since 1970."""

from datetime import UTC, datetime, timedelta

_EPOCH = datetime.fromtimestamp(0, UTC)
_MICROSECOND = timedelta(microseconds=1)


def from_us(microseconds: int) -> datetime:
    """Return the UTC datetime of a timestamp. Raises OverflowError after the year 9999."""
    return _EPOCH + timedelta(microseconds=microseconds)


def to_us(at: datetime) -> int:
    """Return the exact timestamp of an aware datetime. This is the inverse of `from_us`."""
    return (at - _EPOCH) // _MICROSECOND
