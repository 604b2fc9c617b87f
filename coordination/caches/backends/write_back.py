"""The write-back cache backend: a write goes to Redis at once, and to the database later.

Until then, the write is recorded in a journal (a log of pending writes), also in Redis.
"""

import dataclasses
import logging
import time
from collections import OrderedDict
from collections.abc import Callable, Collection, Iterable, Mapping, Sequence
from functools import partial
from typing import Any, ClassVar

from django.core.cache.backends.base import DEFAULT_TIMEOUT, default_key_func
from django.db import Error as DatabaseError
from django.db import connections

from coordination.caches.backends.coherent import CoherentCache
from coordination.caches.client.keys import base_prefix
from coordination.caches.client.options import CacheOptions
from coordination.caches.client.separate_connection import (
    run_and_close_connections,
    run_outside_transaction,
)
from coordination.caches.client.tiers import Tiers
from coordination.caches.client.write_back import caller_reads
from coordination.caches.client.write_back.durability import DurabilityGuard
from coordination.caches.client.write_back.edit_finder import EditFinder
from coordination.caches.client.write_back.flusher import Flusher
from coordination.caches.client.write_back.options import (
    WRITE_BACK_KEYS,
    Durability,
    parse_journal_options,
)
from coordination.caches.client.write_back.source_adapter import SourceAdapter
from coordination.caches.client.write_back.tenant_schemas import key_layout
from coordination.caches.core.partial_writes import after_write
from coordination.caches.core.types import CacheEntry, LocalCopy, StoredValue, ValueVersion
from coordination.caches.stores.redis.store import SHARDS, pages, prefix_of, shard_of
from coordination.caches.stores.redis.write_back.journal import WriteBackJournal
from coordination.caches.stores.redis.write_back.store import EVICTED_MS, JournalValueStore
from coordination.connections.django_db import stray_writes, tenants
from coordination.connections.django_db.database import in_transaction
from coordination.connections.django_db.testcase import is_innermost
from coordination.connections.redis.store import RedisStore
from coordination.exceptions import CoordinationError, NotSupportedByStore
from coordination.kernel.durations import to_ms
from coordination.kernel.iterables import list_of
from coordination.kernel.reprs import short_repr
from coordination.runtime import clock
from coordination.runtime.retry import pause_ms

logger = logging.getLogger(__name__)

RETRY_MS, RETRY_MS_MAX = 2, 100
"""The first and the longest retry delay of a caller that waits for a flush to the database."""


class WriteBackTiers(Tiers):
    """The state of one write-back cache that all threads of a process share.

    It consists of the local copies, the values in Redis, the journal of changes that are not in the
    database yet, and the adapter for the backing storage (SOURCE).
    """

    OPTIONS = WRITE_BACK_KEYS

    def __init__(self, location: str, *, name: str, options: CacheOptions) -> None:
        """Set up the per-process state of the write-back cache `name`, stored at `location`.

        Raises a settings error if a write-back option is invalid.
        """
        self.journal_options = parse_journal_options(options.backend_options)
        super().__init__(location, name=name, options=options)

    def make_value_store(self, store: RedisStore) -> JournalValueStore:
        """Create the object that reads and writes the cache's values in Redis.

        That object also appends every change to the journal, from which the database is updated.
        """
        self.source_adapter = SourceAdapter(self.journal_options.source, self.codec, self.name)
        self._edits = EditFinder(self.source_adapter, self.codec)
        values = JournalValueStore(
            store,
            name=self.name,
            durability=DurabilityGuard(
                store, self.journal_options, self.flush_keys, prefix=prefix_of(self.name)
            ),
            capacity=self.journal_options.high_water,
            load=self._load,
            can_load=lambda: self.source_adapter.can_load,
            edits=self._edits,
        )
        self.journal = WriteBackJournal(values)
        self.journal_values = values
        return values

    def find_many(self, keys: Sequence[bytes]) -> dict[bytes, LocalCopy]:
        """Return the cached values, and remember them for the caller's next `set()`."""
        found = super().find_many(keys)
        for key in keys:
            self._edits.record_read(key, found.get(key))
        return found

    def local_copy(self, key: bytes) -> LocalCopy | None:
        """Return the key's fresh local copy, and remember it for the caller's next `set()`."""
        if (copy := super().local_copy(key)) is not None:
            self._edits.record_read(key, copy)
        return copy

    def write(self, key: bytes, value: Any, **conditions: Any) -> bool:
        """Write a value to Redis and the journal. Return False if one of the `conditions` failed.

        `Tiers.write` describes the arguments. Raises InvalidArgument if the cache's backing storage
        (SOURCE) would reject the value.
        """
        self.source_adapter.check(key, value)
        return super().write(key, value, **conditions)

    def _replace_number(self, key: bytes, stored: StoredValue, total: Any) -> bool:
        if type(total) is not int:  # Redis adds clear integers without this check
            self.source_adapter.check(key, total)
        return super()._replace_number(key, stored, total)

    def write_many(
        self,
        values: Mapping[bytes, Any],
        *,
        ttl_ms: int | None,
        display_key: Mapping[bytes, object],
    ) -> list[bytes]:
        """Write several values to Redis and the journal. Return the keys that were not written.

        Raises InvalidArgument if the cache's backing storage (SOURCE) would reject any value.
        """
        for key, value in values.items():
            self.source_adapter.check(key, value)
        return super().write_many(values, ttl_ms=ttl_ms, display_key=display_key)

    def delete_many(self, keys: Sequence[bytes], **transaction: Any) -> list[bool]:
        """Remove values from Redis and from local copies, without deleting their rows.

        Return for each key whether it had a cached value. Its unflushed changes are still flushed.
        """
        if not self.source_adapter.can_load:
            return super().delete_many(keys, **transaction)
        return self._remove(keys, partial(self.journal_values.evict, remember_ms=EVICTED_MS))

    def delete_rows(self, keys: Sequence[bytes]) -> list[bool]:
        """Delete values, and with the next flush their rows. Return as `delete_many` does."""
        if not self.source_adapter.can_delete:
            raise NotSupportedByStore(
                f"Cache {self.name!r} cannot delete rows, because its SOURCE has no delete() "
                "method. Add one, or call forget() to remove only the cached values.",
                store=self.name,
            )
        return self._remove(keys, self.journal_values.delete_rows)

    def _remove(
        self,
        keys: Sequence[bytes],
        send: Callable[[Sequence[bytes]], list[tuple[bool, ValueVersion]]],
    ) -> list[bool]:
        existed: list[bool] = []
        for page in pages(keys):
            with after_write("Only some of the keys were removed", has_written=bool(existed)):
                removed = self._change(page, partial(send, page))
            for key, (had_value, version) in zip(page, removed, strict=True):
                self._record_write(key, version)
                existed.append(had_value)
        return existed

    def require_readable(self) -> None:
        """Raise NotSupportedByStore if the backing storage (SOURCE) has no `load` method."""
        if not self.source_adapter.can_load:
            raise NotSupportedByStore(
                f"Cache {self.name!r} cannot be invalidated, because its SOURCE has no load() "
                "method to read the values back. Add one.",
                store=self.name,
            )

    def flush_keys(self, keys: Sequence[bytes], wait_s: float) -> bool:
        """Write these keys' pending changes to the database. Return whether that finished in time.

        Whole journal shards are flushed, so other keys in the same shards are written too.
        """
        return self.flush({shard_of(key) for key in keys}, wait_s)

    def flush(self, shards: Collection[int], wait_s: float) -> bool:
        """Write the pending changes of these journal shards (groups of keys) to the database.

        Return whether that finished within `wait_s` seconds.
        """
        deadline, attempt = clock.monotonic() + wait_s, 0
        last_error: Exception | None = None
        last_numbers = self.journal.last_numbers(shards)
        flusher = Flusher(self.journal, self.source_adapter, guest=True)
        try:
            while self.journal.has_unflushed(last_numbers):
                flusher.statement_timeout_ms = max(
                    RETRY_MS, int((deadline - clock.monotonic()) * 1000)
                )
                try:
                    if self._flush_batch(flusher, list(last_numbers)):
                        attempt = 0
                        continue
                except (CoordinationError, DatabaseError) as error:
                    last_error = error  # retried by this loop or by `concord flush`
                attempt += 1
                wait_ms = pause_ms(attempt, base_ms=RETRY_MS, cap_ms=RETRY_MS_MAX)
                if (left_s := deadline - clock.monotonic()) <= 0:
                    if last_error is not None:
                        logger.warning(
                            "cache %s could not be flushed to its SOURCE before the timeout: %s",
                            self.name,
                            last_error,
                        )
                    return False
                time.sleep(min(wait_ms / 1000, left_s))
            return True
        finally:
            flusher.leave()

    def _flush_batch(self, flusher: Flusher, shards: Collection[int]) -> int:
        """Write one batch of pending changes to the database, and return the number of changes.

        `shards` are the partitions of the journal to read from. A shard that another flusher has
        leased is skipped.
        """
        step = partial(flusher.step, shards)
        # Use the public schema, as `concord flush` does: the journal has every tenant's changes.
        # Those changes are not the caller's, so its distributed transaction must not reject them.
        with tenants.activated({}), stray_writes.unwatched():
            return (
                run_outside_transaction(step, using=self.source_adapter.using)
                if self._in_transaction(self.source_adapter.using)
                else step()
            )

    def _load(self, keys: Sequence[bytes]) -> Mapping[bytes, bytes]:
        # Neither uncommitted rows nor those of an old snapshot may be cached for other processes.
        # A custom source may read any database.
        load = partial(self.source_adapter.load, keys)
        return (
            run_outside_transaction(load, using=self.source_adapter.using)
            if any(self._in_transaction(each.alias) for each in connections.all(True))
            else load()
        )

    def _in_transaction(self, using: str) -> bool:
        # Another connection would not see the rows of a TestCase, which never commits.
        return in_transaction(using) and not is_innermost(using)


class WriteBackCache(CoherentCache):
    """A cache that stores each write in Redis at once, and in the database later.

    A write returns once it is in the journal, with the cache's DURABILITY. The flusher then passes
    it to the cache's SOURCE.

    If the source has a `load` method, a key that is not in Redis is loaded from the source.
    Only `delete_row()` and `delete_rows()` delete from the source.
    """

    tiers_class: ClassVar[type[Tiers]] = WriteBackTiers
    tiers: WriteBackTiers

    def bind_tiers(self, tiers: Tiers) -> None:
        """Attach this backend to `tiers`, the cache's state that all threads of a process share.

        Also pass on the backend's key format, and its default timeout for values that are loaded
        from the backing storage (SOURCE).
        """
        super().bind_tiers(tiers)
        self.tiers.journal_values.loaded_ttl_ms = super()._ttl_ms(self.default_timeout) or None
        prefix = base_prefix(self.key_prefix)
        if self.key_func is default_key_func:
            self.tiers.source_adapter.prefix = f"{prefix}:"
        if not self._inherits("make_key"):
            self.tiers.source_adapter.version = str(self.version)
        if (layout := key_layout(self.key_func, prefix)) is not None:
            self.tiers.source_adapter.tenant_keys = layout

    def fast_path_copies(self) -> OrderedDict[bytes, LocalCopy]:
        """Return no copies, because the fast path of `get` would not remember the caller's read."""
        return OrderedDict()

    async def aget(self, key: Any, default: Any = None, version: int | None = None) -> Any:
        """Async version of `get`."""
        caller_reads.claim_for_task()
        return await super().aget(key, default, version)

    def has_key(self, key: Any, version: int | None = None) -> bool:
        """Return whether the key has a value, in Redis or in the source."""
        with caller_reads.unrecorded():
            return super().has_key(key, version)

    async def ahas_key(self, key: Any, version: int | None = None) -> bool:
        """Async version of `has_key`."""
        with caller_reads.unrecorded():
            return await super().ahas_key(key, version)

    def close(self, **kwargs: Any) -> None:
        """Drop the caller's reads. Django calls this after a request, and Celery after a task."""
        caller_reads.clear()

    def touch(
        self, key: Any, timeout: float | None = DEFAULT_TIMEOUT, version: int | None = None
    ) -> bool:
        """Set a new timeout for a value, without writing to its row. Return False on a miss."""
        name, ttl_ms = self._name(key, version), self._ttl_ms(timeout)
        if ttl_ms == 0:
            return self.tiers.delete_many([name])[0]
        return self.tiers.touch(name, ttl_ms=ttl_ms)

    def delete(self, key: Any, version: int | None = None) -> bool:
        """Remove a cached value, if the source cannot delete rows.

        Otherwise raises NotSupportedByStore: call `forget()` or `delete_row()`.
        """
        self._reject_if_rows_can_be_deleted("delete", "delete_row")
        return super().delete(key, version)

    def delete_many(self, keys: Iterable[Any], version: int | None = None) -> None:
        """Remove cached values, if the source cannot delete rows.

        Otherwise raises NotSupportedByStore: call `forget()` or `delete_rows()`.
        """
        self._reject_if_rows_can_be_deleted("delete_many", "delete_rows")
        super().delete_many(keys, version)

    def incr_version(self, key: Any, delta: int = 1, version: int | None = None) -> int:
        """Move a value to another version. Raises NotSupportedByStore where `delete` does."""
        self._reject_if_rows_can_be_deleted("incr_version", "delete_row")
        return super().incr_version(key, delta, version)

    def delete_on_commit(self, *keys: Any, version: int | None = None) -> None:
        """Delete values when the current transaction commits; see `CoherentCache.delete_on_commit`.

        Raises NotSupportedByStore if the source has `load` or `delete`. Call `forget()` after the
        commit instead.
        """
        if self.tiers.source_adapter.can_load or self.tiers.source_adapter.can_delete:
            raise NotSupportedByStore(
                f"Cache {self.tiers.name!r} is write-back, and does not support "
                "delete_on_commit(). After the commit, call forget() to remove only the cached "
                "values, or delete_rows() to delete their rows too.",
                store=self.tiers.name,
            )
        super().delete_on_commit(*keys, version=version)

    def delete_row(self, key: Any, version: int | None = None) -> bool:
        """Delete a value, and with the next flush its row and all that cascades from it.

        Return whether the value was cached. Raises NotSupportedByStore if the source has no
        `delete` method.
        """
        return self.tiers.delete_rows([self._name(key, version)]) == [True]

    async def adelete_row(self, key: Any, version: int | None = None) -> bool:
        """Async version of `delete_row`."""
        return await self._with_keys([key], version, lambda: self.delete_row(key, version))

    def delete_rows(self, keys: Iterable[Any], version: int | None = None) -> None:
        """Delete several values and their rows, as `delete_row` does, 1,000 per round trip."""
        self.tiers.delete_rows(self._names_of(keys, version))

    async def adelete_rows(self, keys: Iterable[Any], version: int | None = None) -> None:
        """Async version of `delete_rows`."""
        key_list = list_of(keys, what="keys")
        await self._with_keys(key_list, version, lambda: self.delete_rows(key_list, version))

    def forget(self, *keys: Any) -> None:
        """Evict keys from the cache, so that the next read loads them from the cache's SOURCE.

        Call this after changing or deleting their rows directly. Reads still return an unflushed
        write. If the source has no `load` method, reads miss instead.
        """
        self.tiers.delete_many([self._name(key, None) for key in keys])

    async def aforget(self, *keys: Any) -> None:
        """Async version of `forget`: evict keys, so that the next read loads them from SOURCE."""
        await self._with_keys(keys, None, lambda: self.forget(*keys))

    def flush(self, keys: Sequence[Any] | None = None, wait: Any = None) -> bool:
        """Write the cache's pending changes to the database. Return whether that finished in time.

        Args:
            keys: flush only the journal's shards that contain these keys.
            wait: how long to wait for the database or for other flushers, in seconds or
                as a timedelta. The default is JOURNAL["WAIT"].
        """
        wait_s = self._wait_ms(wait) / 1000
        if keys is None:
            return self.tiers.flush(range(SHARDS), wait_s)
        return self.tiers.flush_keys(self._names_of(keys, None), wait_s)

    async def aflush(self, keys: Sequence[Any] | None = None, wait: Any = None) -> bool:
        """Async version of `flush`: write the cache's pending changes to the database."""
        calls = self._calls(self._wait_ms(wait))
        key_list = None if keys is None else list_of(keys, what="keys")
        return await self._with_keys(
            key_list or (), None, lambda: self.flush(key_list, wait), calls=calls
        )

    async def in_thread[T](self, call: Callable[[], T], *, calls: int = 1) -> T:
        """Run `call` in a thread pool, with a time limit that is extended by JOURNAL["WAIT"].

        A write-back operation may have to load a value from the database, or wait for space in a
        full journal. The thread's database connections are closed afterwards.
        """
        caller_reads.claim_for_task()
        calls += self._calls(self.tiers.journal_options.wait_ms)
        return await super().in_thread(lambda: run_and_close_connections(call), calls=calls)

    def _reject_if_rows_can_be_deleted(self, method: str, row_method: str) -> None:
        """Raise, because the caller may mean either to invalidate a key or to delete its row."""
        if self.tiers.source_adapter.can_delete:
            raise NotSupportedByStore(
                f"Cache {self.tiers.name!r} is write-back, so {method}() could mean the cached "
                f"value or its database row. Call forget() to remove only the value, or "
                f"{row_method}() to delete the row too.",
                store=self.tiers.name,
            )

    def _wait_ms(self, wait: Any) -> int:
        if wait is None:
            return self.tiers.journal_options.wait_ms
        return to_ms(wait, what="wait", zero=True)

    def _calls(self, wait_ms: int) -> int:
        """Return `wait_ms` as a multiple of the timeout of one Redis call, rounded up.

        `in_thread` takes its time limit in that unit, as the argument `calls`.
        """
        return -(-wait_ms // self.tiers.values.deadline_ms)

    def get_entry(self, key: Any, version: int | None = None) -> CacheEntry | None:
        """Return the value with its metadata, including its `durability`, or None on a miss."""
        entry = super().get_entry(key, version)
        if entry is None:
            return None
        (is_unflushed,) = self.tiers.journal_values.is_unflushed([self._name(key, version)])
        level = self.tiers.journal_options.durability if is_unflushed else Durability.DB
        return dataclasses.replace(entry, durability=str(level))

    def _name(self, key: Any, version: int | None) -> bytes:
        if version not in (None, self.version) and self.tiers.source_adapter.can_load:
            raise NotSupportedByStore(
                f"Cache {self.tiers.name!r} is write-back and maps each database row to one key, "
                f"so it supports only one key version: version must be {self.version!r}, not "
                f"{short_repr(version, 40)}.",
                store=self.tiers.name,
            )
        return super()._name(key, version)

    def _ttl_ms(self, timeout: Any) -> int | None:
        ttl_ms = super()._ttl_ms(timeout)
        # A value that expires at once must still be written to the source.
        return 1 if ttl_ms == 0 and self.tiers.source_adapter.can_load else ttl_ms
