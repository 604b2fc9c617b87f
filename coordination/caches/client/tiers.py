"""The two tiers of a cache: its values in Redis and this process's local copies.

Django creates a backend object for each thread or request. They all share one `Tiers` per process.
"""

import math
import re
from collections import defaultdict
from collections.abc import Callable, Mapping, Sequence
from contextvars import ContextVar
from datetime import timedelta
from functools import partial
from numbers import Number
from typing import Any, ClassVar, NoReturn

from coordination import runtime
from coordination.caches.client.consistency_levels import ReadContext
from coordination.caches.client.near_cache import NearCache
from coordination.caches.client.notification_listener import ChangeListener
from coordination.caches.client.options import CacheOptions
from coordination.caches.client.serialization import DIGITS_BITS_MAX, Codec, load_codec_class
from coordination.caches.core.checkpoints import Checkpoint
from coordination.caches.core.partial_writes import after_write
from coordination.caches.core.types import (
    CacheEntry,
    LocalCopy,
    NotifyMode,
    OnStale,
    ReadLevel,
    StoredValue,
    ValueVersion,
    expiry_time,
)
from coordination.caches.stores.redis.compute_leases import (
    ComputeLeaseStore,
)
from coordination.caches.stores.redis.store import (
    ABSENT,
    SHARDS,
    InexactIncrement,
    RedisValueStore,
    pages,
    shard_of,
)
from coordination.connections import hand_over_hooks, run_isolation
from coordination.connections.redis.store import RedisStore
from coordination.exceptions import (
    CoordinationError,
    DecryptionFailed,
    InvalidArgument,
    OutcomeUnknown,
    StoreUnavailable,
)
from coordination.kernel.reprs import short_repr
from coordination.runtime import clock, hand_overs
from coordination.runtime.wakeup import Latch
from coordination.security.encryption import current_key_id

NOTIFY_VALUE_BYTES_MAX = 4_096
"""The largest value that `NotifyMode.AUTO` includes in a notification."""
_INTEGER = re.compile(r"-?[0-9]{1,19}")


class InFlightComputation:
    """A `get_or_set` computation in this process, which other callers can wait for."""

    def __init__(self) -> None:
        self.done = Latch()
        self.error: Exception | None = None
        self.is_stored = True
        """False if the computed value will not be stored in Redis. A waiting caller then computes
        the value itself instead of waiting again.
        """


class Tiers:
    """The state of one cache in this process. Reads and writes both the local copies and Redis."""

    OPTIONS: ClassVar[tuple[str, ...]] = ()
    """The keys that this kind of cache accepts in its `CACHES` OPTIONS, beyond the common ones."""

    def __init__(self, location: str, *, name: str, options: CacheOptions) -> None:
        """Set up the cache's Redis store and local copies. No connection is opened until first use.

        Args:
            location: the URL of a Redis database.
            name: identifies the cache within that database.
            options: the cache's parsed OPTIONS.
        """
        limits = {
            "connect_ms": options.connect_ms,
            "deadline_ms": options.deadline_ms,
            "protocol": options.protocol,
            "server": options.server,
        }
        run_isolation.detect()  # a project may use a cache before Concord reads its settings
        hand_over_hooks.install()
        store = RedisStore(f"cache {name}", location, options=limits)
        self.name = name
        self.location = location
        """The URL of the server and the database, without credentials."""
        self.options = options
        self.codec = Codec(
            serializer=load_codec_class(options.serializer, options.raw, what="SERIALIZER"),
            compressor=load_codec_class(options.compressor, options.raw, what="COMPRESSOR")
            if options.compressor
            else None,
            bytes_max=options.value_bytes_max,
        )
        self.values = self.make_value_store(store)
        self.near = NearCache(
            shards=SHARDS,
            entries_max=options.entries_max,
            bytes_max=options.bytes_max,
            decode=self.codec.decode,
            drop_unread=options.notify is NotifyMode.AUTO,
            keep_stale=options.on_stale is OnStale.SERVE,
        )
        self.serves_stale = options.on_stale is OnStale.SERVE
        self.names: defaultdict[object, dict[str, bytes]] = defaultdict(dict)
        """Memoised Redis key names, by key prefix and version, because `make_key` is slow."""
        self.reading: ContextVar[ReadContext | None] = ContextVar("reading", default=None)
        self.max_staleness_s = options.max_staleness_ms / 1000 if options.near else 0.0
        """How long local copies stay usable after Redis last confirmed that they are current.

        The time counts from when the last answered ping to Redis (sync probe) was sent.
        """
        self.probe_after_s = self.max_staleness_s / 2
        """A read pings Redis if the local copies were last confirmed more than this long ago.

        It is half of MAX_STALENESS, so that the reply normally arrives before the copies become too
        stale to read.
        """
        self.listener = self.make_listener(resend_after_s=self.max_staleness_s / 4)
        self.leases = ComputeLeaseStore(self.values)
        self.in_flight: dict[bytes, InFlightComputation] = {}
        """The `get_or_set` computations that are running in this process."""
        self.compute_durations: dict[bytes, float] = {}
        """How many seconds the last computation of each key took."""
        runtime.register(reset=self.reset_after_fork, pause=self.listener.pause)

    def make_value_store(self, store: RedisStore) -> RedisValueStore:
        """Create the object that reads and writes the cache's values in Redis. Subclasses override
        this.
        """
        return RedisValueStore(store, name=self.name)

    def make_listener(self, *, resend_after_s: float) -> ChangeListener:
        """Create the listener for the cache's change notifications. Subclasses override this."""
        return ChangeListener(self.values, self.near, resend_after_s=resend_after_s)

    def find(self, key: bytes) -> LocalCopy | None:
        """Return the key's local copy if it is fresh enough, or else read the key from Redis.

        "Fresh enough" depends on the last hand-over, MAX_STALENESS and the caller's consistency
        level. Return None on a miss. Raises StoreUnavailable if Redis is needed and does not
        respond. A read never raises OutcomeUnknown.
        """
        return self.find_many([key]).get(key)

    def find_many(self, keys: Sequence[bytes]) -> dict[bytes, LocalCopy]:
        """Return the cached values of those `keys` that have one.

        Keys without a fresh local copy are read from Redis together. Raises StoreUnavailable if
        Redis is needed and does not respond.
        """
        context = self.reading.get()
        try:
            found = self.read_copies(keys, context)
            if missing := [key for key in keys if key not in found]:
                found |= self._read_through(missing)
        except DecryptionFailed:
            raise  # not an outage
        except CoordinationError as error:
            if context is None and (stale := self._stale_copies(keys)):
                return stale
            self._raise_unreadable(error)
        if context is not None:
            context.record_read(found.values(), requested=len(keys), numbers=self.values.numbers)
        return found

    def read_copies(
        self, keys: Sequence[bytes], context: ReadContext | None
    ) -> dict[bytes, LocalCopy]:
        """Return the local copies of `keys` that the caller may read. This may ask Redis once."""
        if context is not None and context.level is ReadLevel.LINEARIZABLE:
            return {}
        near = self.near
        if near.copies.keys().isdisjoint(keys) or not self._is_fresh(near.fresh_at):
            return {}
        # Read these before the copies, which may not reflect notifications that arrive later.
        checkpoint = self._checkpoint()
        fresh_at = near.fresh_at
        received = () if context is None else near.numbers
        found = {}
        for key in keys:
            copy = near.copies.get(key)
            if copy is None or not checkpoint.covers(copy):
                continue
            now = clock.monotonic()
            if now >= copy.expires or now - fresh_at > self.max_staleness_s:
                continue
            if context is None or context.ticket.allows(
                copy.shard, max(copy.number, received[copy.shard])
            ):
                copy.hits += 1
                copy.read_at = now
                found[key] = copy
        return found

    def _checkpoint(self) -> Checkpoint:
        """Return a checkpoint from after the latest hand-over. Ask Redis if there is none yet."""
        hand_over, checkpoint = hand_overs.latest, self.near.checkpoint
        if checkpoint.hand_over is hand_over:
            return checkpoint
        received, sent_at = self.near.numbers, clock.monotonic()
        return self.near.apply_check(
            self.values.numbers(), received_before=received, hand_over=hand_over, sent_at=sent_at
        )

    def _read_through(self, keys: Sequence[bytes]) -> dict[bytes, LocalCopy]:
        """Read keys from Redis, and return the values that exist."""
        found = self.fetch(keys)
        present = {key: copy for key, copy in zip(keys, found, strict=True) if copy is not None}
        self.near.fetched += len(keys)
        self.near.absent += len(keys) - len(present)
        return present

    def _stale_copies(self, keys: Sequence[bytes]) -> dict[bytes, LocalCopy] | None:
        """Return an unexpired copy of every key, if ON_STALE allows that during an outage."""
        if not self.serves_stale:
            return None
        copies = {}
        for key in keys:
            copy = self.near.copies.get(key)
            if copy is None or clock.monotonic() >= copy.expires:
                return None
            copies[key] = copy
        return copies

    def _raise_unreadable(self, error: CoordinationError) -> NoReturn:
        if isinstance(error, StoreUnavailable):
            raise error
        raise StoreUnavailable(
            f"Cache {self.name!r} could not be read: {error}",
            store=self.values.alias,
            reason=error.reason,
        ) from error

    def _is_fresh(self, fresh_at: float) -> bool:
        """Return whether local copies last confirmed at `fresh_at` are still within MAX_STALENESS.

        Once half of that time has passed, this also asks Redis for a new confirmation.
        """
        age_s = clock.monotonic() - fresh_at
        if age_s > self.probe_after_s:
            self.listener.request_probe()
        return age_s <= self.max_staleness_s

    def local_copy(self, key: bytes) -> LocalCopy | None:
        """Return the key's local copy if it may be served without asking Redis, or else None.

        The copy must be unexpired, within MAX_STALENESS and checked since the last hand-over. The
        caller must be reading at the default consistency level, "bounded".
        """
        checkpoint = self.near.checkpoint
        if checkpoint.hand_over is not hand_overs.latest:
            return None
        copy = self._unchanged_copy(key, checkpoint)
        now = clock.monotonic()
        if copy is None or now >= copy.expires:
            return None
        copy.hits += 1
        copy.read_at = now
        return copy

    def recently_expired(self, key: bytes, *, within_s: float) -> LocalCopy | None:
        """Return the key's local copy if it expired less than `within_s` ago, or else None.

        Apart from its expiry, the copy must be as `local_copy` requires. This may ask Redis once.
        """
        if key not in self.near.copies:
            return None
        try:
            copy = self._unchanged_copy(key, self._checkpoint())
        except CoordinationError as error:
            self._raise_unreadable(error)
        if copy is None:
            return None
        return copy if copy.expires <= clock.monotonic() < copy.expires + within_s else None

    def _unchanged_copy(self, key: bytes, checkpoint: Checkpoint) -> LocalCopy | None:
        fresh_at = self.near.fresh_at
        copy = self.near.copies.get(key)
        if copy is None or self.reading.get() is not None:
            return None
        return copy if self._is_fresh(fresh_at) and checkpoint.covers(copy) else None

    def entry(self, key: bytes) -> CacheEntry | None:
        """Return the key's value with its version, age and staleness bound, or None on a miss."""
        fresh_at = self.near.fresh_at
        copy = self.find(key)
        if copy is None:
            return None
        now = clock.monotonic()
        if self.near.clock_us:
            at_us = int(now * 1_000_000) + self.near.clock_us
        else:
            seconds, micros = self.values.store.call_at_key(self.values.prefix, "TIME")
            at_us = int(seconds) * 1_000_000 + int(micros)
        return CacheEntry(
            value=self.codec.value_of(copy),
            version=copy.number,
            age=max(0, at_us - copy.at_us) / 1_000_000,
            bound=now - max(fresh_at, copy.since),
            read_at=now,
        )

    def fetch(self, keys: Sequence[bytes]) -> list[LocalCopy | None]:
        """Read values from Redis and keep local copies of them."""
        if not self.options.near:
            return [self._decode_copy(key, stored, 0.0) for key, stored in self._read(keys)]
        self._is_fresh(self.near.fresh_at)
        fills = [self.near.begin_fill(key) for key in keys]
        found: list[LocalCopy | None] = [None] * len(keys)
        try:
            sent_at = clock.monotonic()
            found = [self._decode_copy(key, stored, sent_at) for key, stored in self._read(keys)]
        finally:
            for key, fill, copy in zip(keys, fills, found, strict=True):
                self.near.finish_fill(key, fill, copy)
        return found

    def is_absent(self, key: bytes) -> bool:
        """Return whether Redis has no value for the key, without deserializing one."""
        (stored,) = self.values.read([key])
        return stored is None

    def _read(self, keys: Sequence[bytes]) -> list[tuple[bytes, StoredValue | None]]:
        found = [stored for page in pages(keys) for stored in self.values.read(page)]
        return list(zip(keys, found, strict=True))

    def _decode_copy(
        self, key: bytes, stored: StoredValue | None, sent_at: float
    ) -> LocalCopy | None:
        if stored is None:
            return None
        value, payload = self.codec.decode(stored.payload, key)
        size = len(stored.payload)
        return _make_copy(key, value, payload, size, stored.version, sent_at, stored.ttl_ms)

    def write(
        self,
        key: bytes,
        value: Any,
        *,
        ttl_ms: int | None,
        display_key: object,
        only_if: str = "",
        lease: str = "",
    ) -> bool:
        """Write a value to Redis and keep a local copy. Return False if a condition was not met.

        `only_if` requires the key to be `ABSENT`, `PRESENT` or at a given version number. `lease`
        is the token of a `get_or_set` lease that must still be valid. `display_key` is the key as
        the caller gave it, for error messages.

        Raises InvalidArgument, StoreUnavailable (nothing was changed) or OutcomeUnknown.
        """
        stored, serialized = self.codec.encode(value, key, display_key=display_key)
        fill = self.near.begin_fill(key) if self.options.near else None
        copy = version = None
        try:
            sent_at = clock.monotonic()
            version = self.values.write(
                key,
                stored,
                ttl_ms=ttl_ms,
                send_value=self._sends_value(stored),
                only_if=only_if,
                lease=lease,
            )
            if version is not None:
                payload = self.codec.copy_payload(value, serialized)
                shared = self.codec.as_read(value) if payload is None else value
                copy = _make_copy(key, shared, payload, len(serialized), version, sent_at, ttl_ms)
        except BaseException as error:
            self._drop_if_changed([key], error)
            raise
        finally:
            if fill is not None:
                self.near.finish_fill(key, fill, copy)
        if version is None:
            return False
        if only_if == ABSENT:
            hand_overs.mark()  # projects use `add()` as a lock
        self._advance_ticket(shard_of(key), version.number)
        return True

    def write_many(
        self,
        values: Mapping[bytes, Any],
        *,
        ttl_ms: int | None,
        display_key: Mapping[bytes, object],
    ) -> list[bytes]:
        """Write several values to Redis. Return the keys whose write failed."""
        encoded = {
            key: self.codec.encode(value, key, display_key=display_key[key])[0]
            for key, value in values.items()
        }
        send_value = {key: self._sends_value(stored) for key, stored in encoded.items()}
        rejected: list[bytes] = []
        for page in pages(list(encoded)):
            payloads = {key: encoded[key] for key in page}
            try:
                versions = self.values.write_many(payloads, ttl_ms=ttl_ms, send_value=send_value)
            except StoreUnavailable as error:
                if page[0] == next(iter(encoded)):
                    raise
                versions = [error] * len(page)  # the earlier pages were written
            except BaseException as error:
                self._drop_if_changed(page, error)
                raise
            for key, version in zip(page, versions, strict=True):
                if isinstance(version, CoordinationError):
                    self._drop_if_changed([key], version)
                    rejected.append(key)
                else:
                    self._record_write(key, version)
        return rejected

    def delete_many(self, keys: Sequence[bytes], **transaction: Any) -> list[bool]:
        """Delete cached values. Return for each key whether it had a value.

        `transaction` holds the options that `delete_on_commit` passes to
        `RedisValueStore.delete_many`, to block or unblock `get_or_set` for these keys.
        """
        existed: list[bool] = []
        for page in pages(keys):
            with after_write("Only some of the keys were deleted", has_written=bool(existed)):
                removed = self._change(page, partial(self.values.delete_many, page, **transaction))
            for key, (had_value, version) in zip(page, removed, strict=True):
                self._record_write(key, version)
                existed.append(had_value)
        return existed

    def touch(self, key: bytes, *, ttl_ms: int | None) -> bool:
        """Set a new time to live. Return False if the key has no value."""
        version = self._change([key], partial(self.values.touch, key, ttl_ms=ttl_ms))
        if version is not None:
            self._record_write(key, version)
        return version is not None

    def add(self, key: bytes, amount: Any) -> Any:
        """Increment a cached number by `amount`. Return the sum, or None if the key has no value.

        Redis adds unencrypted integers itself. Encrypted values and other numbers are added in this
        process, in a compare-and-set loop. Raises InvalidArgument if `amount` is not a finite
        number.
        """
        if isinstance(amount, str) and _INTEGER.fullmatch(amount):
            amount = int(amount)  # django-redis passes it on, and Redis parses it
        is_finite = not isinstance(amount, float) or math.isfinite(amount)
        if not isinstance(amount, int | Number | timedelta) or not is_finite:
            raise InvalidArgument(
                f"delta must be a finite number, not {short_repr(amount)}. It is the amount by "
                "which to increment or decrement the cached value."
            )
        if type(amount) is int and amount.bit_length() <= DIGITS_BITS_MAX and not current_key_id():
            try:
                added = self._change([key], partial(self.values.add, key, amount))
            except InexactIncrement:
                pass
            else:
                if added is None:
                    return None
                self._record_write(key, added[0])
                return added[1]
        while True:
            (stored,) = self.values.read([key])
            if stored is None:
                return None
            total = self.codec.decode(stored.payload, key)[0] + amount
            if self._replace_number(key, stored, total):
                return total

    def _replace_number(self, key: bytes, stored: StoredValue, total: Any) -> bool:
        """Write `total` and return True, unless the key has changed since `stored` was read."""
        # Setting the TTL that was read would postpone the expiry of a busy counter again and again.
        payload, _ = self.codec.encode(total, key, display_key=key)
        only_if = str(stored.version.number)
        version = self._change([key], partial(self.values.replace, key, payload, only_if=only_if))
        if version is not None:
            self._record_write(key, version)
        return version is not None

    def clear(self) -> None:
        """Delete every value of this cache from Redis, and drop this process's local copies."""
        try:
            numbers = self.values.clear()
        except OutcomeUnknown:
            self.near.clear()
            raise
        for shard, number in enumerate(numbers):
            self._advance_ticket(shard, number)
        self.near.clear()

    def close(self) -> None:
        """Stop the listener and close idle connections."""
        self.listener.close()
        self.values.store.close()

    def reset_after_fork(self) -> None:
        """Reset the local copies, the running `get_or_set` computations and the listener thread.

        Called after a fork, or after gevent has patched this process.
        """
        self.near.reset_after_fork()
        self.in_flight, self.compute_durations = {}, {}
        self.listener.reset_after_fork()

    def _sends_value(self, stored: bytes) -> bool:
        notify = self.options.notify
        return notify is NotifyMode.UPDATE or (
            notify is NotifyMode.AUTO and len(stored) <= NOTIFY_VALUE_BYTES_MAX
        )

    def _change[T](self, keys: Sequence[bytes], send: Callable[[], T]) -> T:
        """Return the result of `send`, which changes `keys` in Redis."""
        try:
            return send()
        except BaseException as error:
            self._drop_if_changed(keys, error)
            raise

    def _drop_if_changed(self, keys: Sequence[bytes], error: BaseException) -> None:
        """Drop the local copies of `keys`, unless `error` says that their write was not applied.

        A notification follows if it was, but this caller must not read an old copy before then.
        """
        if not isinstance(error, CoordinationError) or error.applied is not False:
            for key in keys:
                self.near.drop(key)

    def _record_write(self, key: bytes, version: ValueVersion) -> None:
        """Drop the key's outdated local copy after a write.

        The new version is also recorded, so that a `cache.reading()` session reads nothing older.
        """
        if self.options.near:
            self.near.invalidate(key, version.number, version.at_us)
        self._advance_ticket(shard_of(key), version.number)

    def _advance_ticket(self, shard: int, number: int) -> None:
        """Record a write's number in the ticket of the open `cache.reading()`, if there is one."""
        if (context := self.reading.get()) is not None:
            context.ticket.see(shard, number)


def _make_copy(
    key: bytes,
    value: Any,
    payload: bytes | None,
    size: int,
    version: ValueVersion,
    sent_at: float,
    ttl_ms: int | None,
) -> LocalCopy:
    """Build a `LocalCopy` of a value that was read from or written to Redis.

    `sent_at` is the monotonic time at which that Redis call was sent. The copy's staleness and time
    to live are counted from then.
    """
    return LocalCopy(
        value,
        payload,
        size=size,
        shard=shard_of(key),
        number=version.number,
        at_us=version.at_us,
        since=sent_at,
        expires=expiry_time(sent_at, ttl_ms),
    )
