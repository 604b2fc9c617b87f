"""The two tiers of one cache: its values in Redis, and the copies of them that this process keeps.

Django makes a backend object for each thread or request; what they share is here, once a process.
"""

import math
from collections import defaultdict
from collections.abc import Mapping, Sequence
from contextvars import ContextVar
from datetime import timedelta
from numbers import Number
from typing import Any, ClassVar

from coordination import clock, runtime
from coordination.caches.codec import DIGITS_BITS_MAX, Codec, made
from coordination.caches.computing import Computing
from coordination.caches.listening import Listener
from coordination.caches.near import Held, Near, ending
from coordination.caches.options import CacheOptions, Copy
from coordination.caches.reading import Reading, written
from coordination.caches.stores.redis import SHARDS, Inexact, RedisValues, pages, shard_of
from coordination.caches.types import Entry, Level, Notify, OnStale, Stored, Version
from coordination.connections.redis import RedisStore
from coordination.exceptions import (
    CoordinationError,
    InvalidArgument,
    OutcomeUnknown,
    StoreUnavailable,
)
from coordination.kernel.reprs import short_repr

TOLD_BYTES_MAX = 4_096
"""What `Notify.AUTO` sends along with the news."""


class Tiers:
    """One cache in this process."""

    OPTIONS: ClassVar[tuple[str, ...]] = ()
    """Those that only this protocol knows."""

    def __init__(self, location: str, *, name: str, options: CacheOptions) -> None:
        """Describe it; nothing is opened before the first call.

        Args:
            location: the URL of a Redis database.
            name: tells it from other caches there.
            options: what the project says of it.
        """
        limits = {
            "connect_ms": options.connect_ms,
            "deadline_ms": options.deadline_ms,
            "protocol": options.protocol,
            "objects": options.connection_objects,
        }
        store = RedisStore(f"cache {name}", location, options=limits)
        self.name = name
        self.location = location
        """With the password, and with what django-redis's options add to LOCATION."""
        self.options = options
        self.codec = Codec(
            serializer=made(options.serializer, options.raw, what="SERIALIZER"),
            compressor=made(options.compressor, options.raw, what="COMPRESSOR")
            if options.compressor
            else None,
            frozen=options.copy is Copy.FROZEN,
            bytes_max=options.value_bytes_max,
        )
        self.values = self.values_in(store)
        self.near = Near(
            shards=SHARDS,
            entries_max=options.entries_max,
            bytes_max=options.bytes_max,
            decode=self.codec.decode,
            drop_unread=options.notify is Notify.AUTO,
            keep_stale=options.on_stale is OnStale.SERVE,
        )
        self.names: defaultdict[object, dict[str, bytes]] = defaultdict(dict)
        """What keys are in the store, by how they are made: to make one takes a while."""
        self.reading: ContextVar[Reading | None] = ContextVar("reading", default=None)
        self.stale_s = options.max_staleness_ms / 1000 if options.near else 0.0
        """Until when after the last echo a copy may be read."""
        self.soon_s = self.stale_s / 2
        """When the next echo is asked for, so that no read has to wait for it."""
        self.listener = self.listener_of(patience_s=self.stale_s / 4)
        self.computing = Computing(self)
        runtime.register(reset=self.forked, pause=self.listener.pause)

    def values_in(self, store: RedisStore) -> RedisValues:
        """The values themselves."""
        return RedisValues(store, name=self.name)

    def listener_of(self, *, patience_s: float) -> Listener:
        """Who keeps the copies right."""
        return Listener(self.values, self.near, patience_s=patience_s)

    def find(self, key: bytes) -> Held | None:
        """The value, from this process's copies if they are fresh enough for this context.

        Raises StoreUnavailable when Redis is needed and does not answer; nothing here changes
        anything, so its outcome is never unknown.
        """
        return self.find_many([key]).get(key)

    def find_many(self, keys: Sequence[bytes]) -> dict[bytes, Held]:
        """The values there are, in one round trip for those that this process has no fresh copy of.

        Raises as `find`.
        """
        reading = self.reading.get()
        found: dict[bytes, Held] = {}
        stale: dict[bytes, Held] = {}
        if self.options.near and (reading is None or reading.level is not Level.LINEARIZABLE):
            # Before the copies are looked at: of what is heard later they may not know.
            fresh_at, heard = self.near.fresh_at, self.near.numbers
            for key in keys:
                held = self.near.held.get(key)
                if held is None or clock.monotonic() >= held.expires:
                    continue
                is_fresh = self._is_fresh(fresh_at) and (
                    reading is None
                    or reading.ticket.allows(held.shard, max(held.number, heard[held.shard]))
                )
                (found if is_fresh else stale)[key] = held
                if is_fresh:
                    held.hits += 1
                    held.read_at = clock.monotonic()
        missing = [key for key in keys if key not in found]
        if missing:
            found |= self._asked(missing, stale if reading is None else {})
        if reading is not None:
            reading.note(found.values(), of=len(keys), numbers=self.values.numbers)
        return found

    def _asked(self, keys: Sequence[bytes], stale: Mapping[bytes, Held]) -> dict[bytes, Held]:
        """What Redis has; where it is not to be asked, or does not answer, as ON_STALE says."""
        on_stale = self.options.on_stale
        if on_stale is OnStale.RAISE and self.listener.is_silent(self.stale_s):
            raise StoreUnavailable(
                f"Cache {self.name}: Redis owes an answer for {self.stale_s} s (ON_STALE 'raise').",
                store=self.values.alias,
            )
        try:
            found = self.fetch(keys)
        except CoordinationError as error:
            if len(stale) == len(keys) and on_stale is OnStale.SERVE:
                return dict(stale)
            if isinstance(error, StoreUnavailable):
                raise
            raise StoreUnavailable(
                f"Cache {self.name!r} could not be read: {error}",
                store=self.values.alias,
                reason=error.reason,
            ) from error
        there = {key: held for key, held in zip(keys, found, strict=True) if held is not None}
        self.near.fetched += len(keys)
        self.near.absent += len(keys) - len(there)
        return there

    def _is_fresh(self, fresh_at: float) -> bool:
        """Whether copies may be read that were right at this moment; asks for an echo in time."""
        age_s = clock.monotonic() - fresh_at
        if age_s > self.soon_s:
            self.listener.ask()
        return age_s <= self.stale_s

    def here(self, key: bytes) -> Held | None:
        """This process's copy, where it may be read in this context without asking anybody."""
        fresh_at = self.near.fresh_at
        held = self.near.held.get(key)
        if held is None or self.reading.get() is not None:
            return None
        if not self._is_fresh(fresh_at) or clock.monotonic() >= held.expires:
            return None
        held.hits += 1
        held.read_at = clock.monotonic()
        return held

    def ended(self, key: bytes, *, within_s: float) -> Held | None:
        """A copy whose life ended lately, though nobody changed the value."""
        fresh_at = self.near.fresh_at
        held = self.near.held.get(key)
        if held is None or self.reading.get() is not None or not self._is_fresh(fresh_at):
            return None
        return held if held.expires <= clock.monotonic() < held.expires + within_s else None

    def entry(self, key: bytes) -> Entry | None:
        """The value as `find` gives it, with what is known of it."""
        fresh_at = self.near.fresh_at
        held = self.find(key)
        if held is None:
            return None
        now = clock.monotonic()
        if self.near.clock_us:
            at_us = int(now * 1_000_000) + self.near.clock_us
        else:
            seconds, micros = self.values.store.beside(self.values.prefix, "TIME")
            at_us = int(seconds) * 1_000_000 + int(micros)
        return Entry(
            value=self.codec.given(held),
            version=held.number,
            age=max(0, at_us - held.at_us) / 1_000_000,
            bound=now - max(fresh_at, held.since),
            read_at=now,
        )

    def fetch(self, keys: Sequence[bytes]) -> list[Held | None]:
        """The values as Redis has them now; this process keeps copies of them."""
        if not self.options.near:
            return [self._held(key, stored, 0.0) for key, stored in self._read(keys)]
        self._is_fresh(self.near.fresh_at)
        claims = [self.near.claim(key) for key in keys]
        found: list[Held | None] = [None] * len(keys)
        try:
            asked_at = clock.monotonic()
            found = [self._held(key, stored, asked_at) for key, stored in self._read(keys)]
        finally:
            for key, claim, held in zip(keys, claims, found, strict=True):
                self.near.settle(key, claim, held)
        return found

    def _read(self, keys: Sequence[bytes]) -> list[tuple[bytes, Stored | None]]:
        found = [stored for page in pages(keys) for stored in self.values.read(page)]
        return list(zip(keys, found, strict=True))

    def _held(self, key: bytes, stored: Stored | None, asked_at: float) -> Held | None:
        if stored is None:
            return None
        value, payload = self.codec.decode(stored.payload, key=key)
        size = len(stored.payload)
        return _copy(key, value, payload, size, stored.version, asked_at, stored.life_ms)

    def write(
        self,
        key: bytes,
        value: Any,
        *,
        life_ms: int | None,
        shown: object,
        only_if: str = "",
        lease: str = "",
    ) -> bool:
        """Write a value; False when a condition did not hold. `shown` is the key in errors.

        Raises InvalidArgument, StoreUnavailable (not applied) or OutcomeUnknown.
        """
        stored, plain = self.codec.encode(value, key=shown)
        claim = self.near.claim(key) if self.options.near else None
        held = version = None
        try:
            asked_at = clock.monotonic()
            version = self.values.write(
                key,
                stored,
                life_ms=life_ms,
                told=self._tells(stored),
                only_if=only_if,
                lease=lease,
            )
            if version is not None:
                payload = self.codec.kept(value, plain)
                held = _copy(key, value, payload, len(plain), version, asked_at, life_ms)
        except OutcomeUnknown:
            # If it was written somebody will say so; but this session asked for it.
            self.near.drop(key)
            raise
        finally:
            if claim is not None:
                self.near.settle(key, claim, held)
        if version is not None:
            self._see(shard_of(key), version.number, is_own=not lease)
        return version is not None

    def write_many(
        self, values: Mapping[bytes, Any], *, life_ms: int | None, shown: Mapping[bytes, object]
    ) -> list[bytes]:
        """Write several values; returns the keys of those that were refused."""
        encoded = {
            key: self.codec.encode(value, key=shown[key])[0] for key, value in values.items()
        }
        told = {key: self._tells(stored) for key, stored in encoded.items()}
        refused: list[bytes] = []
        for page in pages(list(encoded)):
            payloads = {key: encoded[key] for key in page}
            try:
                versions = self.values.write_many(payloads, life_ms=life_ms, told=told)
            except StoreUnavailable as error:
                if page[0] == next(iter(encoded)):
                    raise
                versions = [error] * len(page)  # the others were written
            for key, version in zip(page, versions, strict=True):
                if isinstance(version, CoordinationError):
                    refused.append(key)
                else:
                    self._wrote(key, version)
        return refused

    def delete_many(self, keys: Sequence[bytes], **transaction: Any) -> list[bool]:
        """Remove values; of each, whether there was one.

        `transaction` as `RedisValues.delete_many` has it.
        """
        existed: list[bool] = []
        for page in pages(keys):
            removed = self.values.delete_many(page, **transaction)
            for key, (was_there, version) in zip(page, removed, strict=True):
                self._wrote(key, version)
                existed.append(was_there)
        return existed

    def touch(self, key: bytes, *, life_ms: int | None) -> bool:
        """Give a value another end; False where there is none."""
        version = self.values.touch(key, life_ms=life_ms)
        if version is not None:
            self._wrote(key, version)
        return version is not None

    def add(self, key: bytes, amount: Any) -> Any:
        """Add to a value and return the sum; None where there is no value.

        Whole numbers are added by the store; others here, again whenever somebody was quicker.
        Raises InvalidArgument if `amount` is not a finite number.
        """
        is_finite = not isinstance(amount, float) or math.isfinite(amount)
        if not isinstance(amount, int | Number | timedelta) or not is_finite:
            raise InvalidArgument(f"delta must be a finite number, not {short_repr(amount)}.")
        if type(amount) is int and amount.bit_length() <= DIGITS_BITS_MAX:
            try:
                added = self.values.add(key, amount)
            except Inexact:
                pass
            else:
                if added is None:
                    return None
                self._wrote(key, added[0])
                return added[1]
        while True:
            (stored,) = self.values.read([key])
            if stored is None:
                return None
            total = self.codec.decode(stored.payload, key=key)[0] + amount
            unchanged = str(stored.version.number)
            # What is not to be kept has 0 ms, which Redis does not take.
            life_ms = None if stored.life_ms is None else max(1, stored.life_ms)
            if self.write(key, total, life_ms=life_ms, shown=key, only_if=unchanged):
                return total

    def clear(self) -> None:
        """Make every value absent."""
        for shard, number in enumerate(self.values.clear()):
            self._see(shard, number)
        self.near.clear()

    def close(self) -> None:
        """End its thread and its idle connections."""
        self.listener.close()
        self.values.store.close()

    def forked(self) -> None:
        """Start again after a fork, or after gevent has patched this process."""
        self.near.forked()
        self.computing = Computing(self)
        self.listener.forked()

    def _tells(self, stored: bytes) -> bool:
        notify = self.options.notify
        return notify is Notify.UPDATE or (notify is Notify.AUTO and len(stored) <= TOLD_BYTES_MAX)

    def _wrote(self, key: bytes, version: Version) -> None:
        """Let neither this process nor this session see what was there before."""
        if self.options.near:
            self.near.outdate(key, version.number, version.at_us)
        self._see(shard_of(key), version.number)

    def _see(self, shard: int, number: int, *, is_own: bool = True) -> None:
        """Let this session know of a change; its own is what others must not miss."""
        reading, tickets = self.reading.get(), written.get()
        if reading is not None:
            reading.ticket.see(shard, number)
        if tickets is not None and is_own:
            tickets[self].see(shard, number)


def _copy(
    key: bytes,
    value: Any,
    payload: bytes | None,
    size: int,
    version: Version,
    asked_at: float,
    life_ms: int | None,
) -> Held:
    """The copy of a value that was the newest at `asked_at`."""
    return Held(
        value,
        payload,
        size=size,
        shard=shard_of(key),
        number=version.number,
        at_us=version.at_us,
        since=asked_at,
        expires=ending(asked_at, life_ms),
    )
