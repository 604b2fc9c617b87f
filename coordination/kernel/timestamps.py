"""Converts between aware datetimes and the stores' timestamps, in microseconds since 1970."""

from datetime import UTC, datetime, timedelta, tzinfo

_EPOCH = datetime.fromtimestamp(0, UTC)
_MICROSECOND = timedelta(microseconds=1)


def from_us(microseconds: int) -> datetime:
    """Convert microseconds since 1970 to a UTC datetime.

    Raises OverflowError for a time after the year 9999.
    """
    return _EPOCH + _MICROSECOND * microseconds


def to_us(at: datetime) -> int:
    """Convert an aware datetime to exact microseconds since 1970. The inverse of `from_us`."""
    return (at - _EPOCH) // _MICROSECOND


def us_to_iso(microseconds: int) -> str:
    """Format microseconds since 1970 as an ISO 8601 string in UTC.

    Raises OverflowError for a time after the year 9999.
    """
    return from_us(microseconds).isoformat()


def iso_to_us(text: str) -> int:
    """Convert an ISO 8601 string that has a UTC offset to microseconds since 1970.

    Raises ValueError or TypeError for any other input.
    """
    return to_us(datetime.fromisoformat(text))


_FIRST_US = to_us(datetime.min.replace(tzinfo=UTC))
_LAST_US = to_us(datetime.max.replace(tzinfo=UTC))


def nearest_datetime(microseconds: int) -> datetime:
    """Like `from_us`, for display: a time outside the years 1 to 9999 becomes the nearest one.

    The last hours of 9999 in a zone west of Greenwich, which stand for "never", are such a time.
    """
    return from_us(min(max(microseconds, _FIRST_US), _LAST_US))


def in_zone(at: datetime, zone: tzinfo) -> datetime:
    """Convert an aware datetime for display. If `zone` cannot express it, return it in UTC."""
    try:
        return at.astimezone(zone)
    except OverflowError:
        return nearest_datetime(to_us(at))


def checked_us(microseconds: int) -> int:
    """Return a timestamp that was read from a store, after checking that `from_us` accepts it.

    Raises OverflowError if it is out of range, and TypeError if it is not a number.
    """
    if not _FIRST_US <= microseconds <= _LAST_US:
        raise OverflowError(f"the timestamp {microseconds} is outside the years 1 to 9999")
    return int(microseconds)
