"""Makes a write to a write-back cache wait for a replica or the database, as `DURABILITY` says.

Also applies backpressure when the journal (the changes not yet in the database) is full.
"""

import logging
import time
from collections.abc import Callable, Iterator, Sequence
from typing import Any

from coordination.caches.client.write_back.options import Durability, JournalOptions, WhenFull
from coordination.caches.core.partial_writes import after_write
from coordination.caches.stores.redis.write_back.store import FULL, Send
from coordination.connections.redis.durability import (
    DurabilityCheck,
    DurabilityFacts,
    read_facts,
    read_setting,
)
from coordination.connections.redis.errors import is_rejection
from coordination.connections.redis.store import RedisStore
from coordination.exceptions import (
    CoordinationError,
    OutcomeUnknown,
    StoreUnavailable,
)
from coordination.runtime import clock
from coordination.runtime.retry import pause_ms

logger = logging.getLogger(__name__)

RETRY_MS, RETRY_MS_MAX = 5, 200
"""The first and the longest retry delay of a write that waits for space in a full journal."""
_WITHOUT_AOF = (
    "If the server cannot be configured so, set DURABILITY to 'replica', which waits for a Redis "
    "replica, or to 'db', which waits for the database."
)

FlushKeys = Callable[[Sequence[bytes], float], bool]
"""A function that flushes the given keys' pending changes to the database.

It takes the keys and a timeout in seconds, and returns whether the flush finished in time.
"""


def durability_errors(store: RedisStore, durability: Durability, *, at: str) -> Iterator[str]:
    """Yield a message for each problem in Redis's setup that prevents this level of durability.

    `at` is a Redis key that selects the server to check, which matters in a cluster. Raises
    StoreUnavailable if the server does not respond.
    """
    facts = read_facts(store, at=at)
    policy = facts.eviction_policy
    if policy is None:
        logger.warning(
            "%s hides its maxmemory-policy. Make sure that it is noeviction or volatile-lru, or "
            "Redis can evict a write-back cache's journal.",
            store.address,
        )
    elif policy.startswith("allkeys"):
        yield (
            f"{store.address} can evict journal entries when it runs out of memory "
            f"(maxmemory-policy {policy}). Set the policy to noeviction or volatile-lru."
        )
    if durability is Durability.AOF and facts.appendonly != "yes":
        yield (
            f"DURABILITY 'aof' needs `appendonly yes` on {store.address}, but the setting is "
            f"{_shown(facts.appendonly)}. {_WITHOUT_AOF}"
        )
    if durability is Durability.FSYNC:
        appendfsync = read_setting(store, "appendfsync", at=at)
        if (facts.appendonly, appendfsync) != ("yes", "always"):
            yield (
                "DURABILITY 'fsync' needs `appendonly yes` and `appendfsync always` on "
                f"{store.address}, but the settings are {_shown(facts.appendonly)} and "
                f"{_shown(appendfsync)}. {_WITHOUT_AOF}"
            )
    if durability is Durability.REPLICA:
        yield from _replica_errors(store, facts, at)


def _shown(setting: str | None) -> str:
    return "unknown (CONFIG GET is denied or omits it)" if setting is None else repr(setting)


def _replica_errors(store: RedisStore, facts: DurabilityFacts, at: str) -> Iterator[str]:
    try:
        store.call_at_key(at, "WAIT", 0, 1)
    except CoordinationError as error:
        if not is_rejection(error):
            raise
        yield (
            f"DURABILITY 'replica' needs the command WAIT, which {store.address} rejects "
            f"({error.reason}). Allow the command, or set DURABILITY to 'db'."
        )
        return
    if facts.is_replicated is False:
        yield (
            f"DURABILITY 'replica' needs a replica of {store.address}, but none is connected. "
            "Add one, or set DURABILITY to 'db'."
        )


class DurabilityGuard:
    """Makes each write of one cache wait until it is as durable as `DURABILITY` requires."""

    def __init__(
        self, store: RedisStore, options: JournalOptions, flush: FlushKeys, *, prefix: str
    ) -> None:
        """Set up the guard without contacting Redis.

        Args:
            store: the cache's Redis.
            options: the cache's journal options.
            flush: flushes keys to the database.
            prefix: the prefix of the cache's Redis keys.
        """
        self._store = store
        self._marker_key = f"{prefix}replicated"
        self._options = options
        self._flush = flush
        self._check = DurabilityCheck(store.alias, self._first_error)

    def verify(self) -> None:
        """Raise NotSupportedByStore if Redis's configuration cannot provide DURABILITY.

        After one success, this process does not check again.
        """
        self._check.verify()

    def _first_error(self) -> str | None:
        errors = durability_errors(self._store, self._options.durability, at=self._marker_key)
        return next(errors, None)

    def handle_full_journal(self, retry: Send, write_through: Send, key: bytes) -> Any:
        """Handle a write that Redis rejected because the journal of unflushed changes is full.

        Return Redis's reply to the write. JOURNAL["WHEN_FULL"] selects one of three behaviors:

        - Call `retry` until there is space. Raise StoreUnavailable after JOURNAL["WAIT"].
        - Raise StoreUnavailable at once.
        - Call `write_through`, which ignores the size limit, and wait until the key is flushed.
        """
        options, alias = self._options, self._store.alias
        if options.when_full is WhenFull.THROUGH:
            reply = write_through()
            if reply is not None:
                with after_write("The change is in the journal, but could not be flushed"):
                    self._wait_for_flush([key])
            return reply
        deadline, attempt = clock.monotonic() + options.wait_ms / 1000, 0
        while options.when_full is WhenFull.BLOCK and (now := clock.monotonic()) < deadline:
            attempt += 1
            wait_ms = pause_ms(attempt, base_ms=RETRY_MS, cap_ms=RETRY_MS_MAX)
            time.sleep(min(wait_ms / 1000, deadline - now))
            if (reply := retry()) != FULL:
                return reply
        raise StoreUnavailable(
            f"{alias}: the write-back journal is full ({options.high_water} changes are not in "
            "the database yet). Check that `manage.py concord flush` is running and that the "
            "database is reachable.",
            store=alias,
            reason="the journal is full",
        )

    def wait_until_durable(self, keys: Sequence[bytes]) -> None:
        """Wait until the changes of these keys have the configured durability.

        Raises OutcomeUnknown if they were written but their durability was not confirmed in time.
        """
        if self._options.durability is Durability.DB:
            self._wait_for_flush(keys)
        elif self._options.durability is Durability.REPLICA:
            self._wait_for_replica()

    def _wait_for_flush(self, keys: Sequence[bytes]) -> None:
        seconds = self._options.wait_ms / 1000
        if not self._flush(keys, seconds):
            raise OutcomeUnknown(
                f"{self._store.alias}: the change is in the journal, but was not flushed to the "
                f"database within {seconds:g} s. The journal is the cache's list of pending writes "
                "in Redis, so the change may still reach the database. Check that "
                "`manage.py concord flush` is running.",
                store=self._store.alias,
            )

    def _wait_for_replica(self) -> None:
        # WAIT covers only its own connection's last write, so write a marker after the change.
        wait_ms = self._store.deadline_ms // 2
        _, replicas = self._store.pipeline(
            [("SET", self._marker_key, 1, "PX", 1000), ("WAIT", 1, wait_ms)]
        )
        if not replicas:
            raise OutcomeUnknown(
                f"{self._store.alias}: the change is in Redis, but no replica confirmed it within "
                f"{wait_ms} ms. A failover could lose the change. Check the Redis replicas.",
                store=self._store.alias,
            )
