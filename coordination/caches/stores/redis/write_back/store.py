"""The Redis store of a write-back cache.

The Lua script that changes a value also appends the change to the journal, the log of changes that
are not in the database yet.

On a cache miss, the value comes from the journal if the key has an entry there, and otherwise from
the cache's backing storage (SOURCE). The value is then cached in Redis, unless the key has been
changed in the meantime.
"""

from collections.abc import Callable, Mapping, Sequence
from functools import partial
from typing import Any, NamedTuple, Protocol

from coordination.caches.core.field_changes import READ_MS, Edit, format_fields
from coordination.caches.core.partial_writes import after_write
from coordination.caches.core.pubsub_messages import INVALIDATED
from coordination.caches.core.types import StoredValue, ValueVersion, cache_context
from coordination.caches.stores.redis.store import (
    ABSENT,
    LUA,
    SHARDS,
    BatchedScript,
    RedisValueStore,
    parse_deletions,
    parse_version,
    shard_of,
)
from coordination.connections.redis.store import Argument, RedisStore, Script
from coordination.exceptions import CoordinationError, OutcomeUnknown, StoreUnavailable
from coordination.runtime import clock
from coordination.security.encryption import decrypt_bytes, encrypt_bytes

LOAD_TOKEN_MS = 10_000
"""The time limit for loading a missing value from SOURCE. A slower result is not cached."""
EVICTED_MS = 60_000
"""How long after `forget()` a write may still come from a request that read the evicted value."""
ATTEMPTS = 3
FULL = -1

Send = Callable[[], Any]
ScriptCall = tuple[Sequence[Argument], Sequence[Argument]]
LoadPayloads = Callable[[Sequence[bytes]], Mapping[bytes, bytes]]
"""A function that loads keys from the cache's SOURCE, and returns their serialized values by key.

Keys that the source does not have are left out.
"""


def journal_lua(operation: str, *, capacity: int | None = None) -> str:
    """Return an operation's Lua source, extended to append the change to the write-back journal.

    With `capacity`, the script rejects the change if the journal shard already has that many
    entries.
    """
    check_capacity = ""
    if capacity is not None:
        check_capacity = f"local capacity = {capacity}\n" + LUA.source("write_back/check_capacity")
    return LUA.source(
        operation,
        journal=LUA.source("write_back/append_entry"),
        check_capacity=check_capacity,
        allow_when_oom="",  # a journal entry needs memory
    )


def restoring_lua(operation: str, *, capacity: int | None = None) -> str:
    """Return `journal_lua`, extended to cache the key's missing value first."""
    return LUA.source(
        "write_back/restore_and_change",
        restore=LUA.source("write_back/restore"),
        change=journal_lua(operation, capacity=capacity),
    )


class DurabilityPolicy(Protocol):
    """The checks and waits that make a write-back write durable before it is acknowledged."""

    def verify(self) -> None:
        """Raise NotSupportedByStore if Redis cannot provide the cache's configured DURABILITY."""

    def handle_full_journal(self, retry: Send, write_through: Send, key: bytes) -> Any:
        """Handle a write that found the journal full.

        `retry` sends the write again. `write_through` sends it without the journal's size limit.
        """

    def wait_until_durable(self, keys: Sequence[bytes]) -> None:
        """Wait until the changes of these keys have the configured durability."""


class Edits(Protocol):
    """Tells the store which fields of a row each `set()` changes."""

    def find(
        self,
        payloads: Mapping[bytes, bytes],
        read_cached: Callable[[Sequence[bytes]], Sequence[StoredValue | None]],
    ) -> Mapping[bytes, Edit]:
        """Return the changed fields of the keys whose values have fields."""

    def record_write(self, key: bytes, payload: bytes, number: int) -> None:
        """Note that the caller has written a value."""


class JournalScript(BatchedScript):
    """A Lua script that changes a cached value and appends the change to the write-back journal."""

    def __init__(
        self, operation: str, values: JournalValueStore, lua: Callable[..., str] = journal_lua
    ) -> None:
        super().__init__(values.store, lua(operation, capacity=values.capacity))
        self._write_through = values.store.script(lua(operation))
        self._values = values

    def many(self, calls: Sequence[ScriptCall], *, deadline_ms: int | None = None) -> list[Any]:
        """Run the script for several keys; see `Script.many`.

        If the journal is full, JOURNAL["WHEN_FULL"] applies. Return only once the changes are as
        durable as the option DURABILITY requires.
        """
        durability = self._values.durability
        durability.verify()
        calls = self._values.with_journal_keys(calls)
        replies = super().many(calls, deadline_ms=deadline_ms)
        for index, reply in enumerate(replies):
            if reply == FULL:
                replies[index] = self._handle_full_journal(calls[index])
        written = [
            _key(arguments)
            for (_, arguments), reply in zip(calls, replies, strict=True)
            if reply is not None and not isinstance(reply, CoordinationError)
        ]
        if written:
            with after_write("The change is in Redis, but its durability could not be confirmed"):
                durability.wait_until_durable(written)
        return replies

    def _handle_full_journal(self, call: ScriptCall) -> Any:
        retry, write_through = partial(Script.__call__, self), self._write_through
        try:
            return self._values.durability.handle_full_journal(
                lambda: retry(*call), lambda: write_through(*call), _key(call[1])
            )
        except CoordinationError as error:
            return error


class SetScript(JournalScript):
    """The `JournalScript` of `set()`, which also journals the names of the changed fields."""

    def many(self, calls: Sequence[ScriptCall], *, deadline_ms: int | None = None) -> list[Any]:
        """Write the values; see `JournalScript.many`."""
        values = self._values
        payloads = {_key(arguments): _payload(arguments) for _, arguments in calls}
        is_conditional = any(arguments[4] for _, arguments in calls)  # `add()` writes every field
        edits = {} if is_conditional else values.edits.find(payloads, values.read_cached)
        calls = [
            (keys, (*arguments, *_edit_arguments(edits.get(_key(arguments)))))
            for keys, arguments in calls
        ]
        replies = super().many(calls, deadline_ms=deadline_ms)
        for (_, arguments), reply in zip(calls, replies, strict=True):
            if isinstance(reply, bytes) and (key := _key(arguments)) in edits:
                values.edits.record_write(key, payloads[key], parse_version(reply).number)
        return replies


class HidingScript(BatchedScript):
    """A Lua script that deletes a cached value, but leaves the journal and the source alone."""

    def __init__(self, values: JournalValueStore) -> None:
        hide_entry = LUA.source("write_back/hide_entry")
        super().__init__(values.store, LUA.source("delete", journal=hide_entry))
        self._values = values

    def many(self, calls: Sequence[ScriptCall], *, deadline_ms: int | None = None) -> list[Any]:
        """Run the script for several keys; see `Script.many`."""
        return super().many(self._values.with_journal_keys(calls), deadline_ms=deadline_ms)


class LoadingScript(JournalScript):
    """A `JournalScript` that needs the key's value, and loads it if Redis does not have it."""

    def __init__(self, operation: str, values: JournalValueStore) -> None:
        super().__init__(operation, values)
        self._restore_and_change = JournalScript(operation, values, restoring_lua)

    def __call__(
        self,
        keys: Sequence[Argument],
        arguments: Sequence[Argument] = (),
        *,
        deadline_ms: int | None = None,
    ) -> Any:
        """Change the value. Return None only if the journal and the source have none either."""
        reply = super().__call__(keys, arguments, deadline_ms=deadline_ms)
        give_up_at = clock.monotonic() + self._values.deadline_ms / 1000
        attempts = 0
        while reply is None:
            if attempts >= ATTEMPTS and clock.monotonic() >= give_up_at:
                raise StoreUnavailable(
                    f"A value of {self._values.alias} was not changed, because it was evicted "
                    f"during each of {attempts} loads. Try again, or call forget() less often.",
                    store=self._values.alias,
                )
            attempts += 1
            restore = self._values.load_for_change(
                _key(arguments), ignore_evictions=attempts >= ATTEMPTS
            )
            if restore is None:
                return None
            reply = self._restore_and_change(keys, (*arguments, *restore), deadline_ms=deadline_ms)
        return reply


class MissLocation(NamedTuple):
    """Where to load a key's value from after a cache miss: the journal or the cache's SOURCE."""

    entry_number: bytes = b""
    """The sequence number of the key's unflushed change in the journal, or empty if it has none."""
    load_token: bytes = b""
    """A token from Redis, set only if the value must be loaded from the cache's SOURCE.

    Redis caches the loaded value only if the token is still valid, so that a slow load cannot
    overwrite a newer write.
    """
    payload: bytes | None = None
    ttl_ms: int | None = None


class JournalValueStore(RedisValueStore):
    """Reads and writes the values of one write-back cache in Redis.

    Each change is also appended to the journal, the log of changes that are not in the database
    yet.
    """

    is_recomputable = False

    def __init__(
        self,
        store: RedisStore,
        *,
        name: str,
        durability: DurabilityPolicy,
        capacity: int,
        load: LoadPayloads,
        can_load: Callable[[], bool],
        edits: Edits,
    ) -> None:
        """Set up the store without contacting Redis.

        Args:
            store: the cache's Redis.
            name: identifies the cache within its Redis database.
            durability: what must hold before a write is acknowledged.
            capacity: the maximum number of journal entries.
            load: loads payloads from the source.
            can_load: returns whether the source can be read. It is called lazily.
            edits: finds the fields that a write changes.
        """
        self.durability = durability
        self.edits = edits
        self.capacity = -(-capacity // SHARDS)
        super().__init__(store, name=name)
        self.journals = [f"{self.prefix}journal:{shard}" for shard in range(SHARDS)]
        self.dirty = [f"{self.prefix}dirty:{shard}" for shard in range(SHARDS)]
        self.written = [f"{self.prefix}written:{shard}" for shard in range(SHARDS)]
        self._load = load
        self._can_load = can_load
        self.loaded_ttl_ms: int | None = None
        """The time to live in Redis of values loaded from the cache's SOURCE (backing storage)."""
        self._locate_missing = store.script(LUA.source("write_back/locate_missing"))
        self._restore = store.script(LUA.source("write_back/restore"))
        self._evict = store.script(LUA.source("write_back/evict"))
        self._delete_row = JournalScript("delete", self)

    def mutation_script(self, operation: str) -> Script:
        """Return an operation's Lua script, extended to append its change to the journal."""
        if operation in ("incr", "touch"):
            return LoadingScript(operation, self)
        if operation == "set":
            return SetScript(operation, self)
        if operation == "delete":  # Only `delete_rows` journals a deletion.
            return HidingScript(self)
        return JournalScript(operation, self)

    def read_cached(self, keys: Sequence[bytes]) -> list[StoredValue | None]:
        """Return the values that Redis has, without loading the others."""
        try:
            return super().read(keys)
        except OutcomeUnknown as error:
            raise StoreUnavailable(
                f"The values of {self.alias} could not be read, so none was changed: {error}",
                store=self.alias,
                reason=error.reason,
            ) from error

    def delete_rows(self, keys: Sequence[bytes]) -> list[tuple[bool, ValueVersion]]:
        """Delete values and journal the deletion of their rows. Return as `delete_many` does."""
        calls = [(self.keys_of(key), self._call(key, INVALIDATED)[1]) for key in keys]
        return parse_deletions(self._delete_row.many(calls))

    def read(
        self, keys: Sequence[bytes], *, deadline_ms: int | None = None
    ) -> list[StoredValue | None]:
        """Return the values of these keys, with None for a key that has no value.

        A key that is missing from Redis is loaded from the journal of unflushed changes, or else
        from the cache's SOURCE (backing storage).
        """
        found = super().read(keys, deadline_ms=deadline_ms)
        for attempt in range(1, ATTEMPTS + 1):
            missing = [index for index, stored in enumerate(found) if stored is None]
            if not missing:
                break
            missed = self._load_missing(
                [keys[index] for index in missing], is_last_attempt=attempt == ATTEMPTS
            )
            superseded = []
            for index, stored in zip(missing, missed, strict=True):
                if stored is SUPERSEDED:
                    superseded.append(index)
                else:
                    found[index] = stored
            if not superseded:
                break
            newer = super().read([keys[index] for index in superseded], deadline_ms=deadline_ms)
            for index, stored in zip(superseded, newer, strict=True):
                found[index] = stored
        return found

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
        """Write a value and append it to the journal; see `RedisValueStore.write`.

        With `only_if=ABSENT`, nothing is written if the key is missing from Redis but has a value
        in the journal or in the cache's SOURCE.
        """
        if only_if == ABSENT and self.read([key]) != [None]:
            return None
        return super().write(
            key, payload, ttl_ms=ttl_ms, send_value=send_value, only_if=only_if, lease=lease
        )

    def load_for_change(self, key: bytes, *, ignore_evictions: bool) -> Sequence[Argument] | None:
        """Load a missing value. Return the arguments of restore.lua, or None if there is no value.

        With `ignore_evictions`, the change counts as made before any `forget()` during the load.
        """
        written = b""
        if ignore_evictions:
            written = self.store.call("GET", self.written[shard_of(key)]) or b"0"
        miss = self._find_missing([key]).get(key)
        return None if miss is None else (*self._restore_arguments(key, miss), written)

    def evict(
        self, keys: Sequence[bytes], *, remember_ms: int | None = None
    ) -> list[tuple[bool, ValueVersion]]:
        """Delete values from Redis only, without recording a deletion for the database.

        The next read loads the value from the journal or from the cache's SOURCE. Return for each
        key whether it had a value, and its new version. Until that read, and for at most
        `remember_ms`, a write of a key that had a value creates no row.
        """
        calls = [
            (self._all_keys(key), self._call(key, INVALIDATED, ttl_ms=remember_ms)[1])
            for key in keys
        ]
        return parse_deletions(self._evict.many(calls))

    def is_unflushed(self, keys: Sequence[bytes]) -> list[bool]:
        """Return for each key whether its latest change has yet to be written to the database."""
        commands = [("HEXISTS", self.dirty[shard_of(key)], key) for key in keys]
        return [reply == 1 for reply in self.store.pipeline(commands)]

    def _load_missing(
        self, keys: Sequence[bytes], *, is_last_attempt: bool
    ) -> list[StoredValue | None]:
        """Load the values of keys that Redis does not have, and put them back into Redis.

        A value comes from the journal if the key has an unflushed change, and otherwise from the
        cache's SOURCE. The result for a key is None if it has no value, and `SUPERSEDED` if it was
        written during the load. On the last attempt, such a key gets the loaded value instead,
        which is then not cached.
        """
        filled = self._restore_values(self._find_missing(keys), is_last_attempt=is_last_attempt)
        return [filled.get(key) for key in keys]

    def _find_missing(self, keys: Sequence[bytes]) -> dict[bytes, MissLocation]:
        """Return the payload and origin of each key that the journal or the source has."""
        misses = self._locate(keys)
        to_load = [key for key, miss in misses.items() if miss is not None and miss.load_token]
        loaded = self._load(to_load) if to_load else {}
        found = {}
        for key, miss in misses.items():
            if miss is None:
                continue
            payload = loaded.get(key) if miss.load_token else miss.payload
            if payload is not None:
                ttl_ms = self.loaded_ttl_ms if miss.load_token else miss.ttl_ms
                found[key] = miss._replace(payload=payload, ttl_ms=ttl_ms)
        return found

    def _locate(self, keys: Sequence[bytes]) -> dict[bytes, MissLocation | None]:
        load_token_ms = LOAD_TOKEN_MS if self._can_load() else ""
        replies = self._locate_missing.many(
            [(self._all_keys(key), (key, load_token_ms)) for key in keys]
        )
        misses: dict[bytes, MissLocation | None] = {}
        for key, reply in zip(keys, replies, strict=True):
            match reply:
                case CoordinationError():
                    raise reply
                case None:
                    misses[key] = None
                case [load_token]:
                    misses[key] = MissLocation(load_token=load_token)
                case [number, life, payload]:
                    # Even if it has expired, this is the value that the source will have after the
                    # flush.
                    remaining_ms = None if life == b"" else int(life)
                    if remaining_ms is not None and remaining_ms <= 0:
                        remaining_ms = self.loaded_ttl_ms
                    # An old encryption key must not return to values that were re-encrypted.
                    context = cache_context(key)
                    current = encrypt_bytes(decrypt_bytes(payload, context), context)
                    misses[key] = MissLocation(number, b"", current, remaining_ms)
        return misses

    def _restore_values(
        self, misses: Mapping[bytes, MissLocation], *, is_last_attempt: bool
    ) -> dict[bytes, StoredValue]:
        if not misses:
            return {}
        calls = [
            (self._all_keys(key), self._restore_arguments(key, miss))
            for key, miss in misses.items()
        ]
        found = {}
        for (key, miss), reply in zip(misses.items(), self._restore.many(calls), strict=True):
            assert miss.payload is not None
            if isinstance(reply, bytes):
                found[key] = StoredValue(parse_version(reply), miss.payload, miss.ttl_ms)
            elif is_last_attempt or isinstance(reply, CoordinationError):
                # The value is current but is not in Redis, so a local copy would never be
                # invalidated. A TTL of 0 keeps the copy from being reused.
                version = ValueVersion(int(miss.entry_number or miss.load_token), 0)
                found[key] = StoredValue(version, miss.payload, 0)
            else:
                found[key] = SUPERSEDED
        return found

    def _restore_arguments(self, key: bytes, miss: MissLocation) -> Sequence[Argument]:
        _, arguments = self._call(key, INVALIDATED, payload=miss.payload or b"", ttl_ms=miss.ttl_ms)
        return (*arguments, miss.entry_number, miss.load_token)

    def with_journal_keys(self, calls: Sequence[ScriptCall]) -> list[ScriptCall]:
        """Return a script's calls, with the `journal_keys` of each."""
        return [(self.journal_keys(keys, _key(arguments)), arguments) for keys, arguments in calls]

    def journal_keys(self, keys: Sequence[Argument], key: bytes) -> Sequence[Argument]:
        """Return a script's KEYS, plus the Redis keys needed to append to the journal of `key`."""
        shard = shard_of(key)
        # Pad to five keys. A script that declares fewer never uses the padding.
        padding = [keys[0]] * (5 - len(keys))
        # The Redis key of the load token is named "leave:<key>".
        load_token = b"%bleave:%b" % (self.prefix.encode(), key)
        return (
            *keys,
            *padding,
            self.journals[shard],
            self.dirty[shard],
            load_token,
            self.written[shard],
            b"%bevicted:%b" % (self.prefix.encode(), key),
            b"%bfields:%b" % (self.prefix.encode(), key),
        )

    def _all_keys(self, key: bytes) -> Sequence[Argument]:
        return self.journal_keys(self.keys_of(key), key)


SUPERSEDED = StoredValue(ValueVersion(0, 0), b"", 0)


def _edit_arguments(edit: Edit | None) -> Sequence[Argument]:
    """Return ARGV[7] to ARGV[10] of set.lua."""
    if edit is None:
        return ()
    base_number = "" if edit.base_number is None else edit.base_number
    return "", format_fields(edit.fields) or "", base_number, READ_MS


def _payload(arguments: Sequence[Argument]) -> bytes:
    payload = arguments[0]
    assert isinstance(payload, bytes)
    return payload


def _key(arguments: Sequence[Argument]) -> bytes:
    key = arguments[5]
    assert isinstance(key, bytes)
    return key
