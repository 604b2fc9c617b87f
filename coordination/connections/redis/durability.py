"""Checks that a Redis server would not forget what is written to it.

Stores and write-back caches have different rules, but read the same facts, once per process.
"""

import asyncio
from collections.abc import Callable, Iterable, Iterator
from contextlib import suppress
from dataclasses import dataclass
from functools import partial
from typing import Final

from coordination.connections.redis.errors import is_rejection
from coordination.connections.redis.server_info import server_info
from coordination.connections.redis.store import RedisStore
from coordination.exceptions import (
    CoordinationError,
    NotSupportedByStore,
    OutcomeUnknown,
    StoreUnavailable,
)
from coordination.runtime import accepted_work, clock, deadlines, testmode

OPTIONAL_CHECK_S: Final = 1.0
"""How long a caller that does not need Redis yet waits for the facts."""
PAUSE_FACTOR: Final = 10
"""After waiting in vain, such callers skip the check for this many times as long."""


@dataclass(frozen=True, slots=True, kw_only=True)
class DurabilityFacts:
    """What one server shows of its setup. A value is None if the server hides it."""

    eviction_policy: str | None
    appendonly: str | None
    is_replicated: bool | None
    """Whether the server has a connected replica, or is one, as during a failover."""


def read_facts(store: RedisStore, *, at: str) -> DurabilityFacts:
    """Read the facts of the server that holds the key `at`.

    Raises StoreUnavailable or OutcomeUnknown if it does not respond. That includes a server that is
    loading its data, which reports meanwhile that it has no append-only file.
    """
    info = server_info(store, at=at)
    policy = info.get("maxmemory_policy")
    appendonly = {"1": "yes", "0": "no"}.get(info.get("aof_enabled", ""))
    is_replicated = None
    if "connected_slaves" in info:
        is_replicated = info["connected_slaves"] != "0" or info.get("role") == "slave"
    return DurabilityFacts(
        eviction_policy=policy or read_setting(store, "maxmemory-policy", at=at),
        appendonly=appendonly or read_setting(store, "appendonly", at=at),
        is_replicated=is_replicated,
    )


def read_setting(store: RedisStore, name: str, *, at: str) -> str | None:
    """Return a server's setting, or None if it denies CONFIG GET or omits the setting."""
    try:
        reply = store.call_at_key(at, "CONFIG", "GET", name)
    except CoordinationError as error:
        if not is_rejection(error):
            raise
        return None
    return reply[1].decode() if reply else None


def store_problems(store: RedisStore, *, for_locks: bool = False) -> list[str]:
    """Return why the store's servers would forget messages, counters and values, with the fixes.

    With `for_locks`, only eviction counts, because a lease is not meant to outlast its server.

    A primary that is down must not stop the writes to the others, so this raises StoreUnavailable
    or OutcomeUnknown only if none responds.
    """
    tags = store.hash_tag_per_primary()
    share_s = deadlines.cap_ms(store.deadline_ms) / 1000 / len(tags)
    problems: list[str] = []
    failures: list[CoordinationError] = []
    for tag in tags:
        read = partial(read_facts, store, at=f"concord:{{{tag}}}:durability")
        try:
            facts = deadlines.run(read, until=clock.monotonic() + share_s)
            problems += _problems(facts, for_locks=for_locks)
        except (StoreUnavailable, OutcomeUnknown) as error:
            failures.append(error)
    if len(failures) == len(tags):
        raise failures[0]
    return list(dict.fromkeys(problems))


def _problems(facts: DurabilityFacts, *, for_locks: bool) -> Iterator[str]:
    # Also `volatile-…`: it evicts the results that keep a retry from being applied twice.
    if facts.eviction_policy not in (None, "noeviction"):
        yield (
            f"It evicts keys (maxmemory-policy {facts.eviction_policy}): put "
            "`maxmemory-policy noeviction` in redis.conf."
        )
    if facts.appendonly == "no" and facts.is_replicated is False and not for_locks:
        # Changing only the file would make the next start ignore the snapshot, and lose the data.
        yield (
            "It has neither an append-only file nor a replica: run `CONFIG SET appendonly yes` "
            "and then put `appendonly yes` in redis.conf, or add a replica."
        )


def describe_problems(store: RedisStore, problems: Iterable[str], *, for_locks: bool) -> str:
    """Return what is wrong with a store's server, and the ways to fix that."""
    servers = "" if store.is_standalone else " In a cluster, do so for every primary."
    data = "locks while they are held" if for_locks else "messages, counters and values"
    return (
        f"The Redis of store {store.alias!r} ({store.address}) can forget {data}, so "
        f"Concord does not write them there. {' '.join(problems)}{servers} If losing "
        f"them is acceptable, write COORDINATION['STORES'][{store.alias!r}] as a dict with "
        '"DURABILITY": "memory".'
    )


class DurabilityCheck:
    """Rejects writes until the server has passed once. Thread-safe.

    A success lasts for the process, so that writes cost no round trip and a replica's restart
    causes no outage. A failure is not remembered, so that fixing the server is enough.
    """

    def __init__(self, alias: str, find_error: Callable[[], str | None] | None) -> None:
        """`find_error` asks the server, and returns why it fails. Without it, all writes pass."""
        self._alias = alias
        self._find_error = find_error

    def verify(self) -> None:
        """Raise NotSupportedByStore if the server fails, or StoreUnavailable if it is down."""
        if (find_error := self._find_error) is None or self._is_waived():
            return
        try:
            error = find_error()
        except OutcomeUnknown as unknown:
            raise StoreUnavailable(
                f"Redis store {self._alias!r} did not report its durability, so nothing was "
                f"written: {unknown.reason}",
                store=self._alias,
                reason=unknown.reason,
            ) from unknown
        if error is not None:
            raise NotSupportedByStore(error, store=self._alias)
        self._find_error = None

    def _is_waived(self) -> bool:
        return False


class StoreDurability(DurabilityCheck):
    """The check before a store gets a new message, a counter change, a value or a lock."""

    def __init__(self, store: RedisStore | None, *, for_locks: bool = False) -> None:
        """Check the servers of `store`. With None, all writes pass."""
        if store is None:
            super().__init__("", None)
        else:
            super().__init__(store.alias, partial(_store_error, store, for_locks=for_locks))
        self._paused_until = 0.0

    def verify_if_reachable(self) -> None:
        """Like `verify`, for a write that reaches Redis later, and so works during an outage."""
        if self._find_error is None:
            return
        started = clock.monotonic()
        if started < self._paused_until:
            return
        with suppress(StoreUnavailable):
            deadlines.run(self.verify, until=started + OPTIONAL_CHECK_S)
            return
        now = clock.monotonic()
        self._paused_until = now + PAUSE_FACTOR * (now - started)

    def verify_before_prepare(self) -> None:
        """Fail `tx.publish()` or `tx.add()` early, unless that would block an event loop."""
        if self._find_error is not None and asyncio._get_running_loop() is None:
            self.verify_if_reachable()

    def _is_waived(self) -> bool:
        # A project's tests keep nothing, and usually run on a stock Redis.
        return accepted_work.is_finishing() or testmode.active()


UNCHECKED: Final = StoreDurability(None)


def _store_error(store: RedisStore, *, for_locks: bool) -> str | None:
    problems = store_problems(store, for_locks=for_locks)
    return describe_problems(store, problems, for_locks=for_locks) if problems else None
