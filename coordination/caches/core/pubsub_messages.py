"""The Pub/Sub messages that the Lua scripts publish to every process, and their parser.

A change notification is a header line, then the key, then the new value if it is included::

    u 3 15 30000 1766492820000017 1766492820 17⏎k:1:basket:4711payload
    │ │ │  │     └ the version: sequence number, and Redis time in seconds and microseconds
    │ │ │  └ the time to live in milliseconds, or - for no expiry
    │ │ └ the length of the key in bytes
    │ └ the shard
    └ u: updated (value included), i: invalidated, c: the shard was cleared
"""

from typing import NamedTuple

UPDATED, INVALIDATED, CLEARED, PROBE_REPLY, COPY_QUERY = b"u", b"i", b"c", b"e", b"q"
NO_TTL = b"-"


class ChangeNotification(NamedTuple):
    """The Pub/Sub notification of one cache write.

    Some fields are parsed only on access, because most notifications are for keys of which this
    process has no local copy.
    """

    shard: int
    number: int
    key: bytes
    fields: list[bytes]
    body: bytes
    """The key, followed by the payload."""

    @property
    def is_cleared(self) -> bool:
        """Whether this notification comes from `clear()`.

        It then invalidates a whole group of cache keys (a shard) instead of one key.
        """
        return self.fields[0] == CLEARED

    @property
    def payload(self) -> bytes | None:
        """The new value, if the notification includes it."""
        return self.body[len(self.key) :] if self.fields[0] == UPDATED else None

    @property
    def ttl_ms(self) -> int | None:
        """The time to live, or None if the value does not expire."""
        return None if self.fields[3] == NO_TTL else int(self.fields[3])

    @property
    def at_us(self) -> int:
        """The time of the write on the Redis clock."""
        return int(self.fields[5]) * 1_000_000 + int(self.fields[6])


class ProbeReply(NamedTuple):
    """Redis's reply to a ping (sync probe), which shows whether this process missed a cache write.

    It has the sequence number of the latest write in each group of keys (shard).
    """

    probe_id: int
    at_us: int
    numbers: tuple[int, ...]


class CopyQuery(NamedTuple):
    """An operator's request that each process report which version of a key it has in memory."""

    id: str
    """The query's id, which names the Redis list that collects the processes' replies."""
    key: bytes


def encode_copy_query(id_: str, key: bytes) -> bytes:
    """Return the Pub/Sub message that asks every process which version of `key` it has."""
    return b"%b %b\n%b" % (COPY_QUERY, id_.encode(), key)


def notification_prefix(kind: bytes, shard: int, key: bytes, ttl_ms: int | None) -> bytes:
    """Return the start of the Pub/Sub message that announces a cache write to every process.

    The Lua script that makes the write appends the new version.
    """
    ttl = NO_TTL if ttl_ms is None else b"%d" % ttl_ms
    return b"%b %d %d %b " % (kind, shard, len(key), ttl)


def parse(message: bytes) -> ChangeNotification | ProbeReply | CopyQuery:
    """Parse a message. Raises ValueError if it is not in one of Concord's formats."""
    line, _, body = message.partition(b"\n")
    fields = line.split(b" ")
    if fields[0] == COPY_QUERY:
        return CopyQuery(fields[1].decode(), body)
    if fields[0] == PROBE_REPLY:
        _, probe_id, seconds, micros, *numbers = fields
        at_us = int(seconds) * 1_000_000 + int(micros)
        return ProbeReply(int(probe_id), at_us, tuple(map(int, numbers)))
    _kind, shard, size, _ttl, number, _seconds, _micros = fields
    return ChangeNotification(int(shard), int(number), body[: int(size)], fields, body)
