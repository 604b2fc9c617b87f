"""The values of one cache in Redis.

Each change runs one Lua script, which assigns a sequence number, stores the value and publishes a
notification. All keys of a cache share a cluster hash slot, so that one script can use several of
them.
"""

import logging
import zlib
from collections.abc import Iterator, Mapping, Sequence
from contextlib import contextmanager, suppress
from pathlib import Path
from typing import Any

from coordination.caches.core.pubsub_messages import (
    CLEARED,
    INVALIDATED,
    UPDATED,
    notification_prefix,
)
from coordination.caches.core.types import StoredValue, ValueVersion
from coordination.connections.redis.errors import raise_batch_error
from coordination.connections.redis.lua import LuaFolder
from coordination.connections.redis.server_info import server_info
from coordination.connections.redis.store import Argument, Command, RedisStore, Script
from coordination.exceptions import CoordinationError, OutcomeUnknown

logger = logging.getLogger(__name__)

SHARDS = 16
"""The number of shards (groups of keys) in a cache. Each shard numbers its own changes.

A process that misses a change notification drops its local copies of only that shard, not of the
whole cache.
"""
PAGE = 1_000
HEADER_BYTES = 48
"""An upper limit on the size of the version header that starts each value in Redis."""
ABSENT, PRESENT = "absent", "present"
LUA = LuaFolder(Path(__file__).parent)


class InexactIncrement(Exception):
    """Redis cannot do this increment exactly, so the caller has to add the numbers in Python.

    The cached value is not an integer, or a number is beyond ±(2^53-1), the range in which Lua adds
    exactly.
    """


class BatchedScript(Script):
    """A Lua script that sends even a single call through its batch method, `many`.

    A subclass therefore only has to override `many` to change every call.
    """

    def __call__(
        self,
        keys: Sequence[Argument],
        arguments: Sequence[Argument] = (),
        *,
        deadline_ms: int | None = None,
    ) -> Any:
        """Run the script once through `many`, and raise the reply if it is an error."""
        (reply,) = self.many([(keys, arguments)], deadline_ms=deadline_ms)
        if isinstance(reply, CoordinationError):
            raise reply
        return reply


class RedisValueStore:
    """Reads and writes the values of one cache in Redis.

    Every method finishes within the store's deadline, and can raise StoreUnavailable (nothing was
    changed) or OutcomeUnknown.
    """

    is_recomputable = True
    """Whether a cached value can be deleted without losing data. False for write-back caches."""

    def __init__(self, store: RedisStore, *, name: str) -> None:
        """Set up access to the values of one cache, without contacting Redis.

        `name` distinguishes the cache from others in the same Redis database.
        """
        self.store = store
        self.alias = store.alias
        self.deadline_ms = store.deadline_ms
        self.prefix = prefix_of(name)
        # Pub/Sub ignores database numbers.
        self.channel = f"{self.prefix}changes:db{store.database}"
        self._value = f"{self.prefix}value:".encode()
        self._numbers = [f"{self.prefix}number:{shard}" for shard in range(SHARDS)]
        self._cleared = [f"{self.prefix}cleared:{shard}" for shard in range(SHARDS)]
        self._lease = f"{self.prefix}lease:".encode()
        self._marks = f"{self.prefix}marks:".encode()
        self._set = self.mutation_script("set")
        self._fill = self.mutation_script("fill")
        self._delete = self.mutation_script("delete")
        self._touch = self.mutation_script("touch")
        self._incr = self.mutation_script("incr")
        self._replace = self.mutation_script("replace")
        self._clear = store.script(LUA.source("clear"))
        self._remove_cleared = store.script(LUA.source("remove_cleared"))
        self._probe = store.script(LUA.source("sync_probe"))

    def mutation_script(self, operation: str) -> Script:
        """Return the Lua script for an operation that changes values, such as "set"."""
        return self.store.script(LUA.source(operation))

    def read(
        self, keys: Sequence[bytes], *, deadline_ms: int | None = None
    ) -> list[StoredValue | None]:
        """Return the values of these keys with their remaining time to live, in one round trip."""
        replies = self.store.pipeline(self.read_commands(keys), deadline_ms=deadline_ms)
        return self.read_replies(replies)

    def read_commands(self, keys: Sequence[bytes]) -> list[Command]:
        """Return the commands that read these keys."""
        commands: list[Command] = []
        for key in keys:
            value = self._value + key
            commands.append(("MGET", self._cleared[shard_of(key)], value))
            commands.append(("PTTL", value))
        return commands

    def read_replies(self, replies: Sequence[Any]) -> list[StoredValue | None]:
        """Parse Redis's replies to `read_commands` into one value per key, or None for a miss."""
        return [
            parse_stored(cleared, value, remaining_ms)
            for (cleared, value), remaining_ms in zip(replies[::2], replies[1::2], strict=True)
        ]

    def write(
        self,
        key: bytes,
        payload: bytes,
        *,
        ttl_ms: int | None,
        send_value: bool,
        only_if: str = "",
        lease: str = "",
    ) -> ValueVersion | None:
        """Write a value and return its version, or None if a condition did not hold.

        Args:
            key: the key's name.
            payload: the serialized value.
            ttl_ms: the time to live, or None for no expiry.
            send_value: whether the notification includes the new value.
            only_if: `ABSENT`, `PRESENT`, or the version number that the key must still have.
            lease: the token of a `get_or_set` lease that must still be valid.
        """
        call = self._set_call(key, payload, ttl_ms=ttl_ms, send_value=send_value, only_if=only_if)
        if not lease:
            return _version(self._set(*call))
        return _version(self._fill(self.keys_of(key), (*call[1], lease)))

    def write_many(
        self,
        payloads: Mapping[bytes, bytes],
        *,
        ttl_ms: int | None,
        send_value: Mapping[bytes, bool],
    ) -> list[ValueVersion | CoordinationError]:
        """Write several values in one round trip.

        Return one item for each key: its new version, or the error if Redis rejected the write.
        """
        calls = [
            self._set_call(key, payload, ttl_ms=ttl_ms, send_value=send_value[key])
            for key, payload in payloads.items()
        ]
        replies = self._set.many(calls)
        for reply in replies:
            if isinstance(reply, OutcomeUnknown):
                raise reply
        return [
            reply if isinstance(reply, CoordinationError) else parse_version(reply)
            for reply in replies
        ]

    def delete_many(
        self,
        keys: Sequence[bytes],
        *,
        token: str = "",
        mark_ms: int | None = None,
        deadline_ms: int | None = None,
    ) -> list[tuple[bool, ValueVersion]]:
        """Delete values in one round trip. Return for each key whether it existed, and its new
        version.

        Args:
            keys: the keys' names.
            token: for `delete_on_commit`, identifies the database transaction that
                changes the rows from which the values are computed.
            mark_ms: with `token`, block `get_or_set` from storing these keys for this
                long. A later deletion with the same token and no `mark_ms` ends the block.
            deadline_ms: overrides the store's deadline.
        """
        marks = (token, "" if mark_ms is None else mark_ms) if token else ()
        calls = [(self.keys_of(key), (*self._call(key, INVALIDATED)[1], *marks)) for key in keys]
        return parse_deletions(self._delete.many(calls, deadline_ms=deadline_ms))

    def touch(self, key: bytes, *, ttl_ms: int | None) -> ValueVersion | None:
        """Set a new time to live. Return the new version, or None if the key has no value."""
        return _version(self._touch(*self._call(key, INVALIDATED, ttl_ms=ttl_ms)))

    def add(self, key: bytes, amount: int) -> tuple[ValueVersion, int] | None:
        """Increment a cached integer. Return its new version and value, or None if it is missing.

        Raises InexactIncrement, without writing, if Redis cannot add exactly.
        """
        reply = self._incr(*self._call(key, INVALIDATED, payload=b"%d" % amount))
        if reply is None:
            return None
        if reply == 0:
            raise InexactIncrement
        header, _, total = reply.partition(b"\n")
        return parse_version(header), int(total)

    def replace(self, key: bytes, payload: bytes, *, only_if: str) -> ValueVersion | None:
        """Replace a key's value, keeping its expiry, if its current version is `only_if`.

        Return the new version, or None if nothing was replaced.
        """
        call = self._call(key, INVALIDATED, payload=payload, only_if=only_if)
        return _version(self._replace(*call))

    def clear(self) -> list[int]:
        """Delete every value of this cache. Other keys in the Redis database are not affected.

        Each shard (group of keys) first records the sequence number of the clear, after which older
        values count as missing. The values are then deleted, because Redis may evict that record.
        Return those sequence numbers, one for each shard.
        """
        channel = self.store.wire_prefix + self.channel
        calls = [
            (
                # KEYS[1] is unused, but must be a Concord key: an ACL may deny all others.
                (self._cleared[shard], self._numbers[shard], self._cleared[shard]),
                ("", "", channel, notification_prefix(CLEARED, shard, b"", None), "", ""),
            )
            for shard in range(SHARDS)
        ]
        cleared = self._clear.many(calls)
        raise_batch_error(cleared)
        with self._deleting_hidden_values():
            for values in self.keys(self._value):
                floors = [cleared[shard_of(value.removeprefix(self._value))] for value in values]
                self._remove_cleared(values, floors)
        return [int(number) for number in cleared]

    @contextmanager
    def _deleting_hidden_values(self) -> Iterator[None]:
        """Log the block's error, or raise OutcomeUnknown if the hidden values can come back."""
        try:
            yield
        except CoordinationError as error:
            policy = None
            if not isinstance(error, OutcomeUnknown):  # do not wait for a silent server twice
                with suppress(CoordinationError):
                    policy = server_info(self.store, at=self.prefix).get("maxmemory_policy")
            if policy is None or policy.startswith("allkeys"):
                raise OutcomeUnknown(
                    f"The values of {self.alias} are hidden, but could not be deleted, and come "
                    f"back if Redis evicts the keys that hide them. Call clear() again: {error}",
                    store=self.alias,
                    reason=error.reason,
                ) from error
            logger.warning(
                "%s was cleared, but its old values could not be deleted and still use memory: %s",
                self.alias,
                error,
            )

    def keys_of(self, key: bytes) -> tuple[Argument, ...]:
        """Return the Redis keys that acquire_lease.lua and delete.lua need for one cache key."""
        (value, number, cleared), _ = self._call(key, INVALIDATED)
        return value, number, cleared, self._lease + key, self._marks + key

    def versions(self, keys: Sequence[bytes], *, deadline_ms: int) -> list[ValueVersion | None]:
        """Return the versions of these keys without reading their values."""
        commands = [("GETRANGE", self._value + key, 0, HEADER_BYTES) for key in keys]
        headers = self.store.pipeline(commands, deadline_ms=deadline_ms)
        return [_version(header.partition(b"\n")[0] or None) for header in headers]

    def numbers(self) -> list[int]:
        """Return the sequence number of the latest change in each shard (group of keys) of the
        cache.
        """
        return [int(number or 0) for number in self.store.call("MGET", *self._numbers)]

    def names(self, prefix: bytes) -> Iterator[list[bytes]]:
        """Yield pages of the cache keys that start with `prefix`."""
        for page in self.keys(self._value + prefix):
            yield [each.removeprefix(self._value) for each in page]

    def keys(self, prefix: bytes) -> Iterator[list[bytes]]:
        """Yield pages of the Redis keys that start with `prefix`."""
        return self.store.keys(escape_glob(prefix) + b"*")

    def send_probe(self, channel: str, probe_id: int) -> None:
        """Ping Redis, so that this process can confirm that its local copies are current.

        Redis replies by publishing the latest sequence number of every shard on `channel`, to which
        only this process subscribes.
        """
        self._probe(self._numbers, (self.store.wire_prefix + channel, probe_id))

    def send_probe_nowait(self, channel: str, probe_id: int) -> bool:
        """Ping Redis without blocking, to confirm that this process's local copies are current.

        Redis replies on `channel`, as for `send_probe`. Return False, and send nothing, if no
        connection is idle.
        """
        keys = self._numbers
        channel = self.store.wire_prefix + channel
        sent = self.store.begin([("EVALSHA", self._probe.sha, len(keys), *keys, channel, probe_id)])
        if sent is None:
            return False
        sent.abandon()
        return True

    def _set_call(
        self, key: bytes, payload: bytes, *, ttl_ms: int | None, send_value: bool, only_if: str = ""
    ) -> tuple[Sequence[Argument], Sequence[Argument]]:
        """Return the KEYS and ARGV for set.lua, the script that writes one cached value."""
        kind = UPDATED if send_value else INVALIDATED
        keys, arguments = self._call(key, kind, payload=payload, ttl_ms=ttl_ms, only_if=only_if)
        return (*keys, self._lease + key), arguments

    def _call(
        self,
        key: bytes,
        kind: bytes,
        *,
        payload: bytes = b"",
        ttl_ms: int | None = None,
        only_if: str = "",
    ) -> tuple[Sequence[Argument], Sequence[Argument]]:
        """Return the KEYS and ARGV that are common to all Lua scripts that change a cached value.

        `kind` is the type of the change notification to publish. set.lua documents the arguments.
        """
        shard = shard_of(key)
        return (
            (self._value + key, self._numbers[shard], self._cleared[shard]),
            (
                payload,
                "" if ttl_ms is None else ttl_ms,
                self.store.wire_prefix + self.channel,
                notification_prefix(kind, shard, key, ttl_ms),
                only_if,
                key,
            ),
        )


def prefix_of(name: str) -> str:
    """Return the prefix of a cache's Redis keys."""
    return f"concord:{{cache-{name}}}:"


def shard_of(key: bytes) -> int:
    """Return the key's shard: the group of keys whose changes share one sequence counter."""
    # CRC-32 only spreads keys over shards. It is not used for security.
    return zlib.crc32(key) % SHARDS


def pages(keys: Sequence[bytes]) -> list[Sequence[bytes]]:
    """Split keys into batches (pages). Each is sent in one round trip, with its own timeout."""
    return [keys[first : first + PAGE] for first in range(0, len(keys), PAGE)]


def parse_stored(
    cleared: bytes | None, value: bytes | None, remaining_ms: int
) -> StoredValue | None:
    """Build a `StoredValue` from Redis's replies, or return None if the key has no value.

    `remaining_ms` is the key's PTTL. `cleared` is the sequence number of the last `clear()` in the
    key's shard. A value that was written before that counts as missing.
    """
    # A PTTL of -2 or 0 means that the value expired between the two commands, or is expiring now.
    if value is None or remaining_ms in (-2, 0):
        return None
    header, _, payload = value.partition(b"\n")
    version = parse_version(header)
    if cleared is not None and version.number <= int(cleared):
        return None
    return StoredValue(version, payload, None if remaining_ms < 0 else remaining_ms)


def _version(header: bytes | None) -> ValueVersion | None:
    return None if header is None else parse_version(header)


def parse_deletions(replies: Sequence[Any]) -> list[tuple[bool, ValueVersion]]:
    """Parse replies of delete.lua into (existed, version). Raises if any of them is an error."""
    raise_batch_error(replies)
    return [(reply[:1] == b"1", parse_version(reply[2:])) for reply in replies]


def parse_version(header: bytes) -> ValueVersion:
    """Parse a version header, `b"<sequence number> <seconds> <microseconds>"`.

    Each value in Redis starts with such a header, and most Lua scripts return one.
    """
    number, seconds, micros = header.split(b" ")
    return ValueVersion(int(number), int(seconds) * 1_000_000 + int(micros))


def escape_glob(text: bytes) -> bytes:
    """Escape `text` so that, as a Redis glob pattern, it matches only itself."""
    for special in (b"\\", b"*", b"?", b"[", b"]"):
        text = text.replace(special, b"\\" + special)
    return text
