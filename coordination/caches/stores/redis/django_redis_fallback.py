"""The store of a write-notify cache, which also reads the entries that django-redis left in Redis.

django-redis stores a value under the plain result of KEY_FUNCTION, in the same encoding. The first
read copies such a legacy entry with its expiry. The first write or deletion removes it, so that it
cannot come back. django_redis_fallback.lua decides which entries are still valid.
"""

import re
from collections.abc import Iterator, Sequence
from typing import Any

from coordination.caches.core.partial_writes import after_write
from coordination.caches.core.pubsub_messages import INVALIDATED
from coordination.caches.core.types import StoredValue
from coordination.caches.stores.redis.store import (
    LUA,
    BatchedScript,
    RedisValueStore,
    escape_glob,
    parse_stored,
)
from coordination.connections.redis.store import Argument, Command, RedisStore, Script
from coordination.exceptions import CoordinationError

ScriptCall = tuple[Sequence[Argument], Sequence[Argument]]
NO_EXPIRY, MISSING = -1, -2
"""The results of Redis's PTTL command for a key that never expires, and for a missing key."""
_CONCORD_KEY = re.compile(rb"concord:|[\w-]+:concord:\{")  # without and with a store's PREFIX
_VALUE_OR_LEASE = b"[vl][ae][la][us]e:"
"""Matches "value:" and "lease:" letter by letter, because SCAN's patterns have no alternatives."""
_CACHE_KEY_INDEX = 5
"""Where `RedisValueStore._call` puts the cache's key among a script's arguments."""


class FallbackScript(BatchedScript):
    """A cache operation's Lua script, wrapped so that it also handles entries left by
    django-redis.
    """

    def __init__(self, values: FallbackValueStore, operation: str, mode: str) -> None:
        wrapped = LUA.source("django_redis_fallback", change=LUA.source(operation))
        super().__init__(values.store, wrapped)
        self._values = values
        self._mode = mode

    def many(self, calls: Sequence[ScriptCall], *, deadline_ms: int | None = None) -> list[Any]:
        """Run the script once for each call, in one round trip, and return the replies.

        If Redis denies a call access to the key that django-redis used, the call is sent again
        without that key.
        """
        replies = super().many([self._wrapped(call) for call in calls], deadline_ms=deadline_ms)
        denied = [index for index, reply in enumerate(replies) if _is_denied(reply)]
        if denied:
            self._values.can_access_legacy_keys = False
            retries = [self._wrapped(calls[index]) for index in denied]
            with after_write("Some keys were changed", has_written=len(denied) < len(calls)):
                retried = super().many(retries, deadline_ms=deadline_ms)
            for index, reply in zip(denied, retried, strict=True):
                replies[index] = reply
        return replies

    def _wrapped(self, call: ScriptCall) -> ScriptCall:
        keys, arguments = call
        values = self._values
        legacy = values.legacy_key(arguments[_CACHE_KEY_INDEX])
        from_django_redis = "1" if values.has_django_redis_settings else ""
        return (*keys, legacy, values.marker), (*arguments, self._mode, from_django_redis)


class FallbackValueStore(RedisValueStore):
    """A cache's values in Redis, with a fallback to the entries that django-redis stored earlier.

    This keeps the cached values readable after a project switches from django-redis to Concord.
    """

    def __init__(self, store: RedisStore, *, name: str, has_django_redis_settings: bool) -> None:
        """Set up the store without contacting Redis.

        `has_django_redis_settings` says whether the cache's settings were written for django-redis.
        """
        super().__init__(store, name=name)
        self.has_django_redis_settings = has_django_redis_settings
        self.marker = f"{self.prefix}inherits"
        self.can_access_legacy_keys = True
        """Whether django-redis's keys can be accessed.

        False in a Redis Cluster, and for a Redis user whose ACL allows only Concord's keys.
        """
        self._unused_key = f"{self.prefix}nothing"
        self._copy_legacy = FallbackScript(self, "fetch", "read")
        self._read_ttl = FallbackScript(self, "fetch", "ttl")
        self._remove_legacy = store.script(LUA.source("remove_legacy"))

    def mutation_script(self, operation: str) -> Script:
        """Return the Lua script for an operation that changes values, such as "set".

        The script also handles the entry that django-redis may have left for the same key.
        """
        mode = {"delete": "remove", "touch": "touch"}.get(operation, "write")
        return FallbackScript(self, operation, mode)

    def legacy_key(self, key: Argument) -> Argument:
        """Return the Redis key under which django-redis stored this cache key.

        Return a placeholder key that never exists if Redis denies access to django-redis's keys, or
        if the name falls under Concord's own prefix.
        """
        is_ours = isinstance(key, bytes) and _CONCORD_KEY.match(key)
        return key if self.can_access_legacy_keys and not is_ours else self._unused_key

    def read(
        self, keys: Sequence[bytes], *, deadline_ms: int | None = None
    ) -> list[StoredValue | None]:
        """Return each key's value with its remaining time to live, or None for a missing key.

        A value that exists only as an entry left by django-redis is copied into this cache, which
        takes a second round trip.
        """
        if not self.can_access_legacy_keys:
            return super().read(keys, deadline_ms=deadline_ms)
        commands: list[Command] = self.read_commands(keys)
        commands.append(("EXISTS", self._unused_key, *keys))
        try:
            *replies, legacy = self.store.pipeline(commands, deadline_ms=deadline_ms)
        except CoordinationError as error:
            if not _is_denied(error):
                raise
            self.can_access_legacy_keys = False
            return super().read(keys, deadline_ms=deadline_ms)
        values = self.read_replies(replies)
        missing = [index for index, stored in enumerate(values) if stored is None]
        if legacy and missing:
            copied = self._run(self._copy_legacy, [keys[index] for index in missing], deadline_ms)
            for index, reply in zip(missing, copied, strict=True):
                values[index] = None if reply is None else parse_stored(None, *reply)
        return values

    def remove_legacy(self, glob: bytes, regex: re.Pattern[bytes]) -> None:
        """Delete the entries of django-redis that `clear` has hidden and both patterns match."""
        if not self.can_access_legacy_keys:
            return
        with self._deleting_hidden_values():
            for page in self.store.keys(glob):
                keys = [key for key in page if regex.fullmatch(key) and self.legacy_key(key) == key]
                try:
                    if keys:
                        self._remove_legacy(keys)
                except CoordinationError as error:
                    if not _is_denied(error):
                        raise
                    return  # this cache cannot read the entries either

    def ttls_ms(self, keys: Sequence[bytes]) -> list[int]:
        """Return the PTTL of each key: milliseconds, `NO_EXPIRY` or `MISSING`."""
        return self._run(self._read_ttl, keys, None)

    def matching(self, pattern: bytes, *, pending: bool = False) -> Iterator[list[bytes]]:
        """Yield pages of the keys that match a glob pattern, each key once.

        Args:
            pattern: a pattern for SCAN.
            pending: also yield keys without a value, such as those that `get_or_set` is computing.
        """
        yielded: set[bytes] = set()
        for page in self._scan(pattern):
            new = [key for key in dict.fromkeys(page) if key not in yielded]
            yielded.update(new)
            if new and not pending:
                ttls = self.ttls_ms(new)
                new = [key for key, ttl in zip(new, ttls, strict=True) if ttl != MISSING]
            if new:
                yield new

    def _scan(self, pattern: bytes) -> Iterator[list[bytes]]:
        prefix = self.prefix.encode()
        for page in self.store.keys(escape_glob(prefix) + _VALUE_OR_LEASE + pattern):
            yield [key[len(prefix) + len(b"value:") :] for key in page]
        if self.can_access_legacy_keys:
            for page in self.store.keys(pattern):
                yield [key for key in page if not _CONCORD_KEY.match(key)]

    def _run(self, script: Script, keys: Sequence[bytes], deadline_ms: int | None) -> list[Any]:
        replies = script.many(
            [self._call(key, INVALIDATED) for key in keys], deadline_ms=deadline_ms
        )
        for reply in replies:
            if isinstance(reply, CoordinationError):
                raise reply
        return replies


def _is_denied(reply: object) -> bool:
    """Return whether Redis refused to run a command because of its keys (CROSSSLOT or an ACL)."""
    if not isinstance(reply, CoordinationError) or reply.applied is not False:
        return False
    reason = reply.reason or ""
    return reason.startswith("CROSSSLOT") or (reason.startswith("NOPERM") and "key" in reason)
