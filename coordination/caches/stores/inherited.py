"""Values of a write-notify cache, including the entries that django-redis left in its database.

django-redis stores a value under the plain result of KEY_FUNCTION, in the same encoding. The first
read copies such an entry with its expiry, and the first write or deletion removes it, so that it
cannot come back. See inherited.lua for which entries count.
"""

from collections.abc import Iterator, Sequence
from typing import Any

from coordination.caches.stores.redis import (
    Changing,
    RedisValues,
    escaped,
    read_stored,
    source,
)
from coordination.caches.telling import CHANGED
from coordination.caches.types import Stored
from coordination.connections.redis import Argument, Command, RedisStore, Script
from coordination.exceptions import CoordinationError

Call = tuple[Sequence[Argument], Sequence[Argument]]
NO_EXPIRY, MISSING = -1, -2
"""Replies of PTTL."""
_OURS = b"concord:"


class InheritingScript(Changing):
    """One operation, wrapped in inherited.lua."""

    def __init__(self, values: "InheritedValues", operation: str, manner: str) -> None:
        wrapped = source("inherited").replace("--#change\n", source(operation))
        super().__init__(values.store, wrapped)
        self._values = values
        self._manner = manner

    def many(self, calls: Sequence[Call], *, deadline_ms: int | None = None) -> list[Any]:
        """See `Script.many`."""
        replies = super().many([self._wrapped(call) for call in calls], deadline_ms=deadline_ms)
        denied = [index for index, reply in enumerate(replies) if _is_denied(reply)]
        if denied:
            self._values.reaches_former_keys = False
            again = [self._wrapped(calls[index]) for index in denied]
            retried = super().many(again, deadline_ms=deadline_ms)
            for index, reply in zip(denied, retried, strict=True):
                replies[index] = reply
        return replies

    def _wrapped(self, call: Call) -> Call:
        keys, arguments = call
        values = self._values
        former = values.former_key(arguments[5])
        certain = "1" if values.is_certain else ""
        return (*keys, former, values.marker), (*arguments, self._manner, certain)


class InheritedValues(RedisValues):
    """As `RedisValues`; a key without a value is looked up among django-redis's entries."""

    def __init__(self, store: RedisStore, *, name: str, is_certain: bool) -> None:
        """Nothing is sent. `is_certain`: whether the settings were written for django-redis."""
        super().__init__(store, name=name)
        self.is_certain = is_certain
        self.marker = f"{self.prefix}inherits"
        self.reaches_former_keys = True
        """False in a cluster, and for an account that is limited to Concord's keys."""
        self._nowhere = f"{self.prefix}nothing"
        self._inherit = InheritingScript(self, "fetch", "read")
        self._life = InheritingScript(self, "fetch", "life")

    def changing(self, verb: str) -> Script:
        """See `RedisValues.changing`."""
        manner = {"delete": "remove", "touch": "touch"}.get(verb, "write")
        return InheritingScript(self, verb, manner)

    def former_key(self, key: Argument) -> Argument:
        """Return django-redis's name for a key, or a key that never exists."""
        is_ours = isinstance(key, bytes) and key.startswith(_OURS)
        return key if self.reaches_former_keys and not is_ours else self._nowhere

    def read(self, keys: Sequence[bytes], *, deadline_ms: int | None = None) -> list[Stored | None]:
        """See `RedisValues.read`. A second round trip is needed only to copy former entries."""
        if not self.reaches_former_keys:
            return super().read(keys, deadline_ms=deadline_ms)
        commands: list[Command] = self.read_commands(keys)
        commands.append(("EXISTS", self._nowhere, *keys))
        try:
            *replies, former = self.store.pipeline(commands, deadline_ms=deadline_ms)
        except CoordinationError as error:
            if not _is_denied(error):
                raise
            self.reaches_former_keys = False
            return super().read(keys, deadline_ms=deadline_ms)
        found = self.read_replies(replies)
        missing = [index for index, stored in enumerate(found) if stored is None]
        if former and missing:
            copied = self._run(self._inherit, [keys[index] for index in missing], deadline_ms)
            for index, reply in zip(missing, copied, strict=True):
                found[index] = None if reply is None else read_stored(None, *reply)
        return found

    def lives_ms(self, keys: Sequence[bytes]) -> list[int]:
        """Return the PTTL of each key: milliseconds, `NO_EXPIRY` or `MISSING`."""
        return self._run(self._life, keys, None)

    def matching(self, pattern: bytes, *, pending: bool = False) -> Iterator[list[bytes]]:
        """Yield pages of the keys that match a glob pattern, each key once.

        Args:
            pattern: as SCAN takes it.
            pending: also yield keys without a value, such as those that `get_or_set` is computing.
        """
        seen: set[bytes] = set()
        for page in self._scan(pattern):
            new = [key for key in dict.fromkeys(page) if key not in seen]
            seen.update(new)
            if new and not pending:
                lives = self.lives_ms(new)
                new = [key for key, life in zip(new, lives, strict=True) if life != MISSING]
            if new:
                yield new

    def _scan(self, pattern: bytes) -> Iterator[list[bytes]]:
        prefix = self.prefix.encode()
        # One pass for "value:" and "lease:", which are equally long.
        for page in self.store.keys(escaped(prefix) + b"[vl][ae][la][us]e:" + pattern):
            yield [key[len(prefix) + len(b"value:") :] for key in page]
        if self.reaches_former_keys:
            for page in self.store.keys(pattern):
                yield [key for key in page if not key.startswith(_OURS)]

    def _run(self, script: Script, keys: Sequence[bytes], deadline_ms: int | None) -> list[Any]:
        replies = script.many([self._call(key, CHANGED) for key in keys], deadline_ms=deadline_ms)
        for reply in replies:
            if isinstance(reply, CoordinationError):
                raise reply
        return replies


def _is_denied(reply: object) -> bool:
    """Return whether Redis rejected a command for its keys, before running any of it."""
    reason = (reply.reason or "") if isinstance(reply, CoordinationError) else ""
    return reason.startswith("CROSSSLOT") or (reason.startswith("NOPERM") and "key" in reason)
