"""Converts between aware datetimes and the stores' timestamps, in microseconds since 1970."""

from datetime import UTC, datetime, timedelta

_EPOCH = datetime.fromtimestamp(0, UTC)
_MICROSECOND = timedelta(microseconds=1)


def from_us(microseconds: int) -> datetime:
    """Return the UTC datetime of a timestamp. Raises OverflowError after the year 9999."""
    return _EPOCH + _MICROSECOND * microseconds


def to_us(at: datetime) -> int:
    """Return the exact timestamp of an aware datetime. This is the inverse of `from_us`."""
    return (at - _EPOCH) // _MICROSECOND


def us_to_iso(microseconds: int) -> str:
    """Return a timestamp in ISO 8601, with the offset of UTC. Raises like `from_us`."""
    return from_us(microseconds).isoformat()


def iso_to_us(text: str) -> int:
    """Return the timestamp of a time in ISO 8601 with an offset. Raises ValueError or TypeError."""
    return to_us(datetime.fromisoformat(text))


_FIRST_US = to_us(datetime.min.replace(tzinfo=UTC))
_LAST_US = to_us(datetime.max.replace(tzinfo=UTC))


def checked_us(microseconds: int) -> int:
    """Return a timestamp that was read from a store, after checking that `from_us` accepts it.

    Raises OverflowError if it is out of range, and TypeError if it is not a number.
    """
    if not _FIRST_US <= microseconds <= _LAST_US:
        raise OverflowError(f"the timestamp {microseconds} is outside the years 1 to 9999")
    return int(microseconds)
