"""What a server of Redis can promise of a write, and the promise of one cache kept at each."""

import time
from collections.abc import Callable, Iterator, Mapping, Sequence
from typing import Any

from coordination import clock
from coordination.caches.journal_options import Durability, JournalOptions, WhenFull
from coordination.caches.stores.journalled import FULL, Send
from coordination.connections.redis import RedisStore
from coordination.connections.redis_errors import is_refusal
from coordination.connections.redis_facts import facts_of
from coordination.exceptions import (
    CoordinationError,
    NotSupportedByStore,
    OutcomeUnknown,
    StoreUnavailable,
)
from coordination.pauses import pause_ms

AGAIN_MS, AGAIN_MS_MAX = 5, 200
"""How often a write looks whether there is room again."""

Flush = Callable[[Sequence[bytes], float], bool]
"""Whether the last changes of these keys came into the database within so many seconds."""


def faults(store: RedisStore, durability: Durability, *, at: str) -> Iterator[str]:
    """Why the server that has the key `at` cannot keep a journal that is as durable as this.

    Raises StoreUnavailable when it does not answer.
    """
    facts = _configured(store, at)
    policy = facts.get("maxmemory-policy", "noeviction")
    if policy.startswith("allkeys"):
        yield (
            f"{store.address} may evict entries of the journal when its memory is short "
            f"(maxmemory-policy {policy}). Set it to noeviction or volatile-lru."
        )
    logs, syncs = facts.get("appendonly"), facts.get("appendfsync")
    if durability is Durability.AOF and logs != "yes":
        yield f"DURABILITY 'aof' needs `appendonly yes` at {store.address}; it says {logs!r}."
    if durability is Durability.FSYNC and (logs, syncs) != ("yes", "always"):
        yield (
            f"DURABILITY 'fsync' needs `appendonly yes` and `appendfsync always` at "
            f"{store.address}; it says {logs!r} and {syncs!r}."
        )
    if durability is Durability.REPLICA and facts_of(store, at=at).get("connected_slaves") == "0":
        yield f"DURABILITY 'replica' needs a replica of {store.address}; it has none."


def _configured(store: RedisStore, at: str) -> Mapping[str, str]:
    found: dict[str, str] = {}
    for name in ("maxmemory-policy", "appendonly", "appendfsync"):
        try:
            reply = store.beside(at, "CONFIG", "GET", name)
        except CoordinationError as error:
            if not is_refusal(error):
                raise
            # Hosted servers may keep it to themselves: INFO tells the half of it.
            return _told(facts_of(store, at=at), f"nothing: {error}")
        found |= {reply[0].decode(): reply[1].decode()} if reply else {}
    return found


def _told(facts: Mapping[str, str], hidden: str) -> Mapping[str, str]:
    return {
        "maxmemory-policy": facts.get("maxmemory_policy", "noeviction"),
        "appendonly": {"1": "yes", "0": "no"}.get(facts.get("aof_enabled", ""), hidden),
        "appendfsync": hidden,
    }


class CachePromise:
    """What the writes of one cache are worth."""

    def __init__(
        self, store: RedisStore, options: JournalOptions, flush: Flush, *, prefix: str
    ) -> None:
        """Nothing is asked.

        Args:
            store: the Redis.
            options: what was promised.
            flush: brings changes into the database.
            prefix: what the keys of the cache begin with.
        """
        self._store = store
        self._mark = f"{prefix}replicated"
        self._options = options
        self._flush = flush
        self._verified = False

    def verify(self) -> None:
        """Raise NotSupportedByStore where the server cannot keep it; asked once a process."""
        if self._verified:
            return
        for fault in faults(self._store, self._options.durability, at=self._mark):
            raise NotSupportedByStore(fault, store=self._store.alias)
        self._verified = True

    def make_room(self, again: Send, through: Send, key: bytes) -> Any:
        """The reply to a change for which the journal had no room; see `WhenFull`."""
        options, alias = self._options, self._store.alias
        if options.when_full is WhenFull.THROUGH:
            reply = through()
            if reply is not None:
                self._see_through([key])
            return reply
        until, attempt = clock.monotonic() + options.wait_ms / 1000, 0
        while options.when_full is WhenFull.BLOCK and (now := clock.monotonic()) < until:
            attempt += 1
            wait_ms = pause_ms(attempt, base_ms=AGAIN_MS, cap_ms=AGAIN_MS_MAX)
            time.sleep(min(wait_ms / 1000, until - now))
            if (reply := again()) != FULL:
                return reply
        raise StoreUnavailable(
            f"{alias}: the journal is full ({options.high_water} changes are not in the database "
            "yet). Does `manage.py concord flush` run, and the database answer?",
            store=alias,
            reason="the journal is full",
        )

    def keep(self, keys: Sequence[bytes]) -> None:
        """Return once the changes of these keys are as safe as was promised.

        Raises OutcomeUnknown: they are written, and nobody confirmed it in time.
        """
        if self._options.durability is Durability.DB:
            self._see_through(keys)
        elif self._options.durability is Durability.REPLICA:
            self._replicate()

    def _see_through(self, keys: Sequence[bytes]) -> None:
        seconds = self._options.wait_ms / 1000
        if not self._flush(keys, seconds):
            raise OutcomeUnknown(
                f"{self._store.alias}: the change is in the journal, but was not in the database "
                f"within {seconds:g} s.",
                store=self._store.alias,
            )

    def _replicate(self) -> None:
        # WAIT is about what its own connection wrote last, which is behind the change.
        wait_ms = self._store.deadline_ms // 2
        _, replicas = self._store.pipeline(
            [("SET", self._mark, 1, "PX", 1000), ("WAIT", 1, wait_ms)]
        )
        if not replicas:
            raise OutcomeUnknown(
                f"{self._store.alias}: the change is in Redis, but no replica confirmed it within "
                f"{wait_ms} ms.",
                store=self._store.alias,
            )
