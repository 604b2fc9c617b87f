"""Write-back: a write is in Redis, in a journal there, and later in the database."""

import dataclasses
import logging
import time
from collections.abc import Callable, Collection, Mapping, Sequence
from functools import partial
from typing import Any, ClassVar, TypeVar

from django.core.cache.backends.base import default_key_func
from django.db import Error as DatabaseError

from coordination import clock
from coordination.caches.apart import apart, tidy
from coordination.caches.backend import CoherentCache
from coordination.caches.behind import Behind
from coordination.caches.durability import CachePromise
from coordination.caches.flushing import Flusher
from coordination.caches.journal_options import KEYS, Durability, parse_journal
from coordination.caches.keys import base_prefix
from coordination.caches.options import CacheOptions
from coordination.caches.schemas import key_layout
from coordination.caches.stores.journal import Journal
from coordination.caches.stores.journalled import JournalledValues
from coordination.caches.stores.redis import SHARDS, pages, prefix_of, shard_of
from coordination.caches.tiers import Tiers
from coordination.caches.types import Entry
from coordination.connections import tenants
from coordination.connections.database import in_transaction
from coordination.connections.redis import RedisStore
from coordination.connections.testcase import is_innermost
from coordination.exceptions import CoordinationError, NotSupportedByStore
from coordination.kernel.durations import to_ms
from coordination.kernel.reprs import short_repr
from coordination.pauses import pause_ms

logger = logging.getLogger(__name__)

AGAIN_MS, AGAIN_MS_MAX = 2, 100
"""How often one who waits looks whether the database has his changes."""

T = TypeVar("T")


class WriteBackTiers(Tiers):
    """The two tiers, the journal, and the source behind them."""

    OPTIONS = KEYS

    def __init__(self, location: str, *, name: str, options: CacheOptions) -> None:
        """As `Tiers`. Raises SettingsFault where an option of the journal is not valid."""
        self.journal_options = parse_journal(options.more)
        super().__init__(location, name=name, options=options)

    def values_in(self, store: RedisStore) -> JournalledValues:
        """The values, each change of which is in the journal."""
        self.behind = Behind(self.journal_options.source, self.codec)
        values = JournalledValues(
            store,
            name=self.name,
            promise=CachePromise(
                store, self.journal_options, self.flush_keys, prefix=prefix_of(self.name)
            ),
            room=self.journal_options.high_water,
            load=self._load,
            loads=lambda: self.behind.loads,
        )
        self.journal = Journal(values)
        self.journalled = values
        return values

    def write(self, key: bytes, value: Any, **conditions: Any) -> bool:
        """As for every cache, if the source takes the value. Raises InvalidArgument."""
        self.behind.check(key, value)
        return super().write(key, value, **conditions)

    def write_many(
        self, values: Mapping[bytes, Any], *, life_ms: int | None, shown: Mapping[bytes, object]
    ) -> list[bytes]:
        """As for every cache, if the source takes all values. Raises InvalidArgument."""
        for key, value in values.items():
            self.behind.check(key, value)
        return super().write_many(values, life_ms=life_ms, shown=shown)

    def forget_many(self, keys: Sequence[bytes]) -> list[bool]:
        """Remove what Redis has, and no row; of each key, whether there was a value.

        Raises as `require_readable`.
        """
        self.require_readable()
        existed = []
        for page in pages(keys):
            for key, (was_there, version) in zip(page, self.journalled.forget(page), strict=True):
                self._wrote(key, version)
                existed.append(was_there)
        return existed

    def require_readable(self) -> None:
        """Raise NotSupportedByStore where the source cannot be read."""
        if not self.behind.loads:
            raise NotSupportedByStore(
                f"Cache {self.name!r} writes back to a source that cannot be read: to remove a "
                "value is to delete what is behind it.",
                store=self.name,
            )

    def flush_keys(self, keys: Sequence[bytes], wait_s: float) -> bool:
        """See `WriteBackCache.flush`."""
        return self.flush({shard_of(key) for key in keys}, wait_s)

    def flush(self, shards: Collection[int], wait_s: float) -> bool:
        """Whether the database has within `wait_s` what these shards have in the journal now."""
        until, attempt = clock.monotonic() + wait_s, 0
        fault: Exception | None = None
        ends = self.journal.ends(shards)
        flusher = Flusher(self.journal, self.behind, guest=True)
        try:
            while self.journal.is_behind(ends):
                flusher.patience_ms = max(AGAIN_MS, int((until - clock.monotonic()) * 1000))
                try:
                    if self._help(flusher, list(ends)):
                        attempt = 0
                        continue
                except (CoordinationError, DatabaseError) as error:
                    fault = error  # it is tried again, here or by `concord flush`
                attempt += 1
                wait_ms = pause_ms(attempt, base_ms=AGAIN_MS, cap_ms=AGAIN_MS_MAX)
                if (left_s := until - clock.monotonic()) <= 0:
                    if fault is not None:
                        logger.warning("cache %s could not be flushed: %s", self.name, fault)
                    return False
                time.sleep(min(wait_ms / 1000, left_s))
            return True
        finally:
            flusher.leave()

    def _help(self, flusher: Flusher, shards: Collection[int]) -> int:
        """Flush what no other flusher has."""
        step = partial(flusher.step, shards)
        # As `concord flush` does: the journal holds the changes of other tenants too.
        with tenants.activated({}):
            return apart(step, using=self.behind.using) if self._in_transaction() else step()

    def _load(self, keys: Sequence[bytes]) -> Mapping[bytes, bytes]:
        # What a transaction has not committed is nobody else's business.
        load = partial(self.behind.load, keys)
        return apart(load, using=self.behind.using) if self._in_transaction() else load()

    def _in_transaction(self) -> bool:
        # Another connection would not see the rows of a TestCase, which never commits.
        return in_transaction(self.behind.using) and not is_innermost(self.behind.using)


class WriteBackCache(CoherentCache):
    """`BACKEND: "coordination.caches.WriteBackCache"`, in front of `OPTIONS["SOURCE"]`.

    A write returns once it is in Redis and its journal, as safe as `OPTIONS["DURABILITY"]` says;
    `manage.py concord flush` brings it into the database.

    If the source can be read, a key that is not in Redis is read from it: `timeout` says then how
    long Redis keeps the value, and `clear` drops what Redis has. `delete` removes from the source.
    """

    made_of: ClassVar[type[Tiers]] = WriteBackTiers
    tiers: WriteBackTiers

    def stand_on(self, tiers: Tiers) -> None:
        """See `CoherentCache`."""
        super().stand_on(tiers)
        self.tiers.journalled.loaded_life_ms = super()._life_ms(self.default_timeout) or None
        prefix = base_prefix(self.key_prefix)
        if self.key_func is default_key_func:
            self.tiers.behind.prefix = f"{prefix}:"
        if not self._inherits("make_key"):
            self.tiers.behind.version = str(self.version)
        if (layout := key_layout(self.key_func, prefix)) is not None:
            self.tiers.behind.tenant_keys = layout

    def delete_on_commit(self, *keys: Any, version: int | None = None) -> None:
        """As for every cache; not where it would delete the rows themselves."""
        if self.tiers.behind.loads:
            raise NotSupportedByStore(
                f"Cache {self.tiers.name!r} writes back: to delete a key is to delete its row.",
                store=self.tiers.name,
            )
        super().delete_on_commit(*keys, version=version)

    def forget(self, *keys: Any) -> None:
        """Read these keys from the source next time: say so when others have changed their rows.

        A change that waits in the journal still counts. Raises NotSupportedByStore where the source
        cannot be read.
        """
        self.tiers.forget_many([self._name(key, None) for key in keys])

    async def aforget(self, *keys: Any) -> None:
        """See `forget`."""
        await self._with_keys(keys, None, lambda: self.forget(*keys))

    def flush(self, keys: Sequence[Any] | None = None, wait: Any = None) -> bool:
        """Bring what was written until now into the database; whether it is there.

        Args:
            keys: only what these keys need; None is everything.
            wait: how long to wait for the database or for other flushers, in seconds or as a
                timedelta; None is as long as JOURNAL["WAIT"].
        """
        wait_s = self._wait_ms(wait) / 1000
        if keys is None:
            return self.tiers.flush(range(SHARDS), wait_s)
        return self.tiers.flush_keys([self._name(key, None) for key in keys], wait_s)

    async def aflush(self, keys: Sequence[Any] | None = None, wait: Any = None) -> bool:
        """See `flush`."""
        calls = self._calls(self._wait_ms(wait))
        wanted = None if keys is None else list(keys)
        return await self._with_keys(
            wanted or (), None, lambda: self.flush(wanted, wait), calls=calls
        )

    async def in_thread(self, call: Callable[[], T], *, calls: int = 1) -> T:
        """As for every cache; there the source may be asked, or room waited for."""
        calls += self._calls(self.tiers.journal_options.wait_ms)
        return await super().in_thread(lambda: tidy(call), calls=calls)

    def _wait_ms(self, wait: Any) -> int:
        if wait is None:
            return self.tiers.journal_options.wait_ms
        return to_ms(wait, what="wait", zero=True)

    def _calls(self, wait_ms: int) -> int:
        """How many calls of Redis may take as long as this."""
        return -(-wait_ms // self.tiers.values.deadline_ms)

    def get_entry(self, key: Any, version: int | None = None) -> Entry | None:
        """As for every cache; `durability` says where the value is safe by now."""
        entry = super().get_entry(key, version)
        if entry is None:
            return None
        (waits,) = self.tiers.journalled.waiting([self._name(key, version)])
        level = self.tiers.journal_options.durability if waits else Durability.DB
        return dataclasses.replace(entry, durability=str(level))

    def _name(self, key: Any, version: int | None) -> bytes:
        if version not in (None, self.version) and self.tiers.behind.loads:
            raise NotSupportedByStore(
                f"Cache {self.tiers.name!r} writes back: a row has no other version than "
                f"{self.version!r}, so there is none with version={short_repr(version, 40)}.",
                store=self.tiers.name,
            )
        return super()._name(key, version)

    def _life_ms(self, timeout: Any) -> int | None:
        life_ms = super()._life_ms(timeout)
        # What is over at once in Redis is still to go to the source.
        return 1 if life_ms == 0 and self.tiers.behind.loads else life_ms
