"""Values of one cache in Redis: each change is one script, which numbers it and tells of it.

All keys of a cache share a hash slot, so that one script may touch several of them.
"""

import logging
import zlib
from collections.abc import Iterator, Mapping, Sequence
from functools import cache
from pathlib import Path
from typing import Any

from coordination.caches.telling import CHANGED, CLEARED, UPDATED, opening
from coordination.caches.types import Stored, Version
from coordination.connections.redis import Argument, Command, RedisStore, Script
from coordination.exceptions import CoordinationError

logger = logging.getLogger(__name__)

SHARDS = 16
"""A process that missed a change forgets its copies of one shard, not of all."""
PAGE = 1_000
HEAD_BYTES = 48
"""The version at the begin of a value takes less."""
ABSENT, PRESENT = "absent", "present"
_PARTS = ("set", "delete", "standing", "sparing", "number")
_HERE = Path(__file__).parent


@cache
def source(verb: str) -> str:
    """The Lua of one verb."""
    return whole((_HERE / f"{verb}.lua").read_text())


def whole(text: str, parts: Sequence[str] = _PARTS) -> str:
    """The same Lua with the parts that scripts share."""
    for part in parts:
        text = text.replace(f"--#{part}\n", (_HERE / f"{part}.lua").read_text())
    return text


class Inexact(Exception):
    """The value is no whole number, or one beyond ±(2^53-1)."""


class Changing(Script):
    """A script of which also a single call goes through `many`, which a subclass makes its own."""

    def __call__(
        self,
        keys: Sequence[Argument],
        arguments: Sequence[Argument] = (),
        *,
        deadline_ms: int | None = None,
    ) -> Any:
        """Run it for one call. Raises as `Script`, and what `many` says of that call."""
        (reply,) = self.many([(keys, arguments)], deadline_ms=deadline_ms)
        if isinstance(reply, CoordinationError):
            raise reply
        return reply


class RedisValues:
    """The values of one cache.

    Every verb raises StoreUnavailable (not applied) or OutcomeUnknown within the store's deadline.
    """

    are_computed = True
    """Whether nothing is lost with a value that is removed."""

    def __init__(self, store: RedisStore, *, name: str) -> None:
        """Nothing is sent. `name` tells the caches of one database apart."""
        self.store = store
        self.alias = store.alias
        self.deadline_ms = store.deadline_ms
        self.prefix = prefix_of(name)
        # Pub/Sub ignores database numbers. Earlier releases use the channel without the number:
        # each side finds the other's writes by its sync probes, within the staleness bound.
        self.channel = f"{self.prefix}changes:db{store.database}"
        self._value = f"{self.prefix}value:".encode()
        self._numbers = [f"{self.prefix}number:{shard}" for shard in range(SHARDS)]
        self._cleared = [f"{self.prefix}cleared:{shard}" for shard in range(SHARDS)]
        self._lease = f"{self.prefix}lease:".encode()
        self._marks = f"{self.prefix}marks:".encode()
        self._set = self.changing("set")
        self._fill = self.changing("fill")
        self._delete = self.changing("delete")
        self._touch = self.changing("touch")
        self._incr = self.changing("incr")
        self._clear = store.script(source("clear"))
        self._remove = store.script(source("remove"))
        self._echo = store.script(source("echo"))

    def changing(self, verb: str) -> Script:
        """The script of a verb that changes values."""
        return self.store.script(source(verb))

    def read(self, keys: Sequence[bytes], *, deadline_ms: int | None = None) -> list[Stored | None]:
        """The values of these keys, in one round trip, each with what is left of its life."""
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

    def read_replies(self, replies: Sequence[Any]) -> list[Stored | None]:
        """Return the values in the replies to `read_commands`."""
        return [
            read_stored(cleared, value, left_ms)
            for (cleared, value), left_ms in zip(replies[::2], replies[1::2], strict=True)
        ]

    def write(
        self,
        key: bytes,
        payload: bytes,
        *,
        life_ms: int | None,
        told: bool,
        only_if: str = "",
        lease: str = "",
    ) -> Version | None:
        """Write a value; None when the condition did not hold.

        Args:
            key: what it is written under.
            payload: the value.
            life_ms: how long it lives; None is until it is evicted.
            told: whether others are sent the value, or only that it changed.
            only_if: `ABSENT`, `PRESENT`, or the number of the version that must still stand.
            lease: the token of one that must not have ended.
        """
        call = self._writing(key, payload, life_ms=life_ms, told=told, only_if=only_if)
        if not lease:
            return _version(self._set(*call))
        return _version(self._fill(self.keys_of(key), (*call[1], lease)))

    def write_many(
        self, payloads: Mapping[bytes, bytes], *, life_ms: int | None, told: Mapping[bytes, bool]
    ) -> list[Version | CoordinationError]:
        """Write several in one round trip; an error stands in the place of one that was refused."""
        calls = [
            self._writing(key, payload, life_ms=life_ms, told=told[key])
            for key, payload in payloads.items()
        ]
        return [
            reply if isinstance(reply, CoordinationError) else read_version(reply)
            for reply in self._set.many(calls)
        ]

    def delete_many(
        self,
        keys: Sequence[bytes],
        *,
        token: str = "",
        mark_ms: int | None = None,
        deadline_ms: int | None = None,
    ) -> list[tuple[bool, Version]]:
        """Remove values in one round trip; of each, whether there was one.

        Args:
            keys: what they are written under.
            token: of the transaction that changes what they are computed from.
            mark_ms: nobody shall keep another for so long, unless the same is removed without it.
            deadline_ms: as for every call.
        """
        marks = (token, "" if mark_ms is None else mark_ms) if token else ()
        calls = [(self.keys_of(key), (*self._call(key, CHANGED)[1], *marks)) for key in keys]
        return removals(self._delete.many(calls, deadline_ms=deadline_ms))

    def touch(self, key: bytes, *, life_ms: int | None) -> Version | None:
        """Give a value another end; None where there is none."""
        return _version(self._touch(*self._call(key, CHANGED, life_ms=life_ms)))

    def add(self, key: bytes, amount: int) -> tuple[Version, int] | None:
        """Add to a whole number: the version and the sum; None where there is no value.

        Raises Inexact, and nothing is written, where the server cannot add exactly.
        """
        reply = self._incr(*self._call(key, CHANGED, payload=b"%d" % amount))
        if reply is None:
            return None
        if reply == 0:
            raise Inexact
        head, _, total = reply.partition(b"\n")
        return read_version(head), int(total)

    def clear(self) -> list[int]:
        """Make every value absent at once, then remove them; keys of others are not touched.

        Returns the number of this change in each shard.
        """
        calls = [
            (
                # An account may be kept to our keys, so there is none without a name.
                (self._cleared[shard], self._numbers[shard], self._cleared[shard]),
                ("", "", self.channel, opening(CLEARED, shard, b"", None), "", ""),
            )
            for shard in range(SHARDS)
        ]
        cleared: list[Any] = []
        for reply in self._clear.many(calls):
            if isinstance(reply, CoordinationError):
                raise reply
            cleared.append(reply)
        try:
            for values in self.keys(self._value):
                floors = [cleared[shard_of(value.removeprefix(self._value))] for value in values]
                self._remove(values, floors)
        except CoordinationError as error:
            # Nobody sees them any more, so it is done.
            logger.warning("cleared values of %s still take room: %s", self.alias, error)
        return [int(number) for number in cleared]

    def keys_of(self, key: bytes) -> tuple[Argument, ...]:
        """All that Redis has of a value, as lease.lua declares it."""
        (value, number, cleared), _ = self._call(key, CHANGED)
        return value, number, cleared, self._lease + key, self._marks + key

    def versions(self, keys: Sequence[bytes], *, deadline_ms: int) -> list[Version | None]:
        """Which versions of these keys there are, without their values."""
        commands = [("GETRANGE", self._value + key, 0, HEAD_BYTES) for key in keys]
        heads = self.store.pipeline(commands, deadline_ms=deadline_ms)
        return [_version(head.partition(b"\n")[0] or None) for head in heads]

    def numbers(self) -> list[int]:
        """The last change of each shard."""
        return [int(number or 0) for number in self.store.call("MGET", *self._numbers)]

    def names(self, beginning: bytes) -> Iterator[list[bytes]]:
        """The keys of values that begin so, by pages."""
        for found in self.keys(self._value + beginning):
            yield [each.removeprefix(self._value) for each in found]

    def keys(self, prefix: bytes) -> Iterator[list[bytes]]:
        """The keys in Redis that begin so, by pages."""
        return self.store.keys(escaped(prefix) + b"*")

    def echo(self, channel: str, asked: int) -> None:
        """Have question number `asked` answered on a process's own channel."""
        self._echo(self._numbers, (channel, asked))

    def begin_echo(self, channel: str, asked: int) -> bool:
        """`echo` without waiting for the store; False where that cannot be done."""
        keys = self._numbers
        sent = self.store.begin([("EVALSHA", self._echo.sha, len(keys), *keys, channel, asked)])
        if sent is None:
            return False
        sent.leave()
        return True

    def _writing(
        self, key: bytes, payload: bytes, *, life_ms: int | None, told: bool, only_if: str = ""
    ) -> tuple[Sequence[Argument], Sequence[Argument]]:
        """Keys and arguments of set.lua."""
        kind = UPDATED if told else CHANGED
        keys, said = self._call(key, kind, payload=payload, life_ms=life_ms, only_if=only_if)
        return (*keys, self._lease + key), said

    def _call(
        self,
        key: bytes,
        kind: bytes,
        *,
        payload: bytes = b"",
        life_ms: int | None = None,
        only_if: str = "",
    ) -> tuple[Sequence[Argument], Sequence[Argument]]:
        """Those that all changes have, as set.lua declares them."""
        shard = shard_of(key)
        return (
            (self._value + key, self._numbers[shard], self._cleared[shard]),
            (
                payload,
                "" if life_ms is None else life_ms,
                self.channel,
                opening(kind, shard, key, life_ms),
                only_if,
                key,
            ),
        )


def prefix_of(name: str) -> str:
    """What the keys of a cache begin with."""
    return f"concord:{{cache-{name}}}:"


def shard_of(key: bytes) -> int:
    """Which shard numbers the changes of a key."""
    # CRC-32 spreads keys over shards; nothing is secured by it.
    return zlib.crc32(key) % SHARDS


def pages(keys: Sequence[bytes]) -> list[Sequence[bytes]]:
    """As many keys as go in one round trip, which has the deadline for itself."""
    return [keys[first : first + PAGE] for first in range(0, len(keys), PAGE)]


def read_stored(cleared: bytes | None, value: bytes | None, left_ms: int) -> Stored | None:
    """A value from what Redis has of it; None if it has ended or was cleared."""
    if value is None or left_ms in (-2, 0):  # it ended between the two commands, or does now
        return None
    head, _, payload = value.partition(b"\n")
    version = read_version(head)
    if cleared is not None and version.number <= int(cleared):
        return None
    return Stored(version, payload, None if left_ms < 0 else left_ms)


def _version(head: bytes | None) -> Version | None:
    return None if head is None else read_version(head)


def removals(replies: Sequence[Any]) -> list[tuple[bool, Version]]:
    """Of each reply of delete.lua whether there was a value, and the version. Raises errors."""
    for reply in replies:
        if isinstance(reply, CoordinationError):
            raise reply
    return [(reply[:1] == b"1", read_version(reply[2:])) for reply in replies]


def read_version(head: bytes) -> Version:
    """The version that a value begins with, and most replies are."""
    number, seconds, micros = head.split(b" ")
    return Version(int(number), int(seconds) * 1_000_000 + int(micros))


def escaped(text: bytes) -> bytes:
    """`text` as a pattern of Redis that matches only itself."""
    for special in (b"\\", b"*", b"?", b"[", b"]"):
        text = text.replace(special, b"\\" + special)
    return text
