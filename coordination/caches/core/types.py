"""Value types shared by all cache backends."""

from dataclasses import dataclass
from enum import StrEnum
from typing import Any, NamedTuple


class NotifyMode(StrEnum):
    """What the notification of a write contains (`OPTIONS["NOTIFY"]`)."""

    INVALIDATE = "invalidate"
    """A notification says only that the key changed, so other processes drop their local copy."""
    UPDATE = "update"
    """A notification carries the new value, so other processes update their local copy."""
    AUTO = "auto"
    """A notification carries the new value if it is at most 4 KiB, and otherwise only invalidates.

    A process drops a local copy that it no longer reads, instead of updating it.
    """


class OnStale(StrEnum):
    """What a read does when the local copy is older than MAX_STALENESS (`OPTIONS["ON_STALE"]`)."""

    BYPASS = "bypass"
    """Read from Redis, and raise if Redis does not respond."""
    SERVE = "serve"
    """Read from Redis, and return the stale copy if Redis does not respond."""


class ReadLevel(StrEnum):
    """The consistency level of a read."""

    BOUNDED = "bounded"
    """The value is at most MAX_STALENESS out of date."""
    SESSION = "session"
    """Like "bounded", and never older than a value that the same session has written or read.

    A session is a `cache.reading()` block, and any later block that is given its ticket.
    """
    LINEARIZABLE = "linearizable"
    """The value is never out of date: it is the one that Redis has now."""


class ValueVersion(NamedTuple):
    """The version of a cached value: the sequence number and time of the write that stored it."""

    number: int
    """The change's sequence number within the key's shard (a group of keys that share a counter).

    It increases with each change. A number is reused only if Redis loses its latest writes in a
    crash.
    """
    at_us: int
    """The time of the change on the Redis clock, in microseconds since 1970."""


class StoredValue(NamedTuple):
    """A serialized value as read from Redis."""

    version: ValueVersion
    payload: bytes
    ttl_ms: int | None
    """The remaining time to live, or None if the value does not expire."""


@dataclass(frozen=True, slots=True, kw_only=True)
class CacheEntry:
    """A cached value and its metadata, as returned by `get_entry()`."""

    value: Any
    version: int
    """The value's change number: of two values of one key, the newer has the higher number.

    It is unrelated to the `version` argument of Django's cache API.
    """
    age: float
    """Seconds since the value was written."""
    bound: float
    """The staleness bound: the value was current at most this many seconds before `read_at`."""
    read_at: float
    """The time of the read on this process's monotonic clock."""
    durability: str | None = None
    """In a write-back cache: "db" once the value is flushed, and until then its DURABILITY."""
    owner: str | None = None
    """In a write-migrate cache: the owning process, if any."""


NEVER = float("-inf")


class LocalCopy:
    """This process's in-memory copy of one cached value."""

    __slots__ = (
        "at_us",
        "expires",
        "hits",
        "number",
        "payload",
        "read_at",
        "shard",
        "since",
        "size",
        "unread",
        "value",
    )

    def __init__(
        self,
        value: Any,
        payload: bytes | None,
        *,
        size: int,
        shard: int,
        number: int,
        at_us: int,
        since: float,
        expires: float,
    ) -> None:
        """Create a copy of `value`, which the write with sequence number `number` stored.

        The value was current at `since` and expires at `expires`, both in monotonic seconds. If
        `payload` has the serialized value, each read deserializes its own object from it. If
        `payload` is None, all reads share `value`.
        """
        self.value = value
        self.payload = payload
        self.size = size
        self.shard = shard
        self.number = number
        self.at_us = at_us
        self.since = since
        self.expires = expires
        self.hits = 0
        self.read_at = NEVER
        """When this copy was last read, in monotonic seconds."""
        self.unread = 0


def expiry_time(since: float, ttl_ms: int | None) -> float:
    """Return the expiry time in monotonic seconds for a time to live counted from `since`."""
    return float("inf") if ttl_ms is None else since + ttl_ms / 1000


def cache_context(key: bytes) -> str:
    """Return the encryption context (associated data) for the value of a cache key.

    The value can then be decrypted only for that cache key. `key` is the whole result of
    `make_key`.
    """
    # A dead letter stores its key with NUL escaped like this, and its payload must still decrypt.
    return "cache:" + key.decode(errors="replace").replace("\0", "\\0")
