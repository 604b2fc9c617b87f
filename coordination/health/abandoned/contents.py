"""Lists the counters, held locks and waiting messages of a store, a page at a time."""

# ruff: noqa: S608 - only constants are interpolated

from collections.abc import Callable, Collection, Iterator
from dataclasses import dataclass
from itertools import islice
from typing import Final, Protocol

from coordination import conf, registry
from coordination.connections.django_db import database
from coordination.counters.core.types import DELETED
from coordination.counters.stores import backends as counter_backends
from coordination.exceptions import StoreUnavailable
from coordination.health.abandoned import statements
from coordination.kernel.settings.values import DATABASE, RABBITMQ, StoreSettings
from coordination.locks.stores import backends as lock_backends
from coordination.locks.stores.event_source import LockEventSource
from coordination.queues.stores import backends as queue_backends
from coordination.runtime import clock

COUNT_MAX: Final = 1_000
"""Counting stops at this many counters, locks or messages."""
PAGE_ROWS: Final = 10_000

_COUNTERS: Final = f"""
SELECT name FROM concord_counter c WHERE name > %s AND substr(name, 1, %s) = %s {{condition}}
ORDER BY name LIMIT {PAGE_ROWS}"""
_ANY_TOMBSTONE: Final = "SELECT 1 FROM concord_counter_tombstone LIMIT 1"
_NOT_DELETED: Final = """
AND NOT EXISTS (SELECT 1 FROM concord_counter_tombstone t WHERE t.name = c.name
    AND t.version = (SELECT sum(version) FROM concord_counter WHERE name = c.name))"""
_LOCKS: Final = """
SELECT kind, name FROM concord_lock WHERE id IN (SELECT lock_id FROM concord_lock_claim
    WHERE token IS NOT NULL AND until_us > (extract(epoch FROM now()) * 1000000)::bigint)"""
_QUEUES: Final = """
SELECT id, name FROM concord_queue q
WHERE (SELECT 1 FROM concord_queue_message WHERE queue_id = q.id ORDER BY stage LIMIT 1) = 1"""
_MESSAGES: Final = f"""
SELECT count(*) FROM (SELECT 1 FROM concord_queue_message WHERE queue_id = %s LIMIT {COUNT_MAX}) m
"""
_OBSERVED_COUNTERS: Final = f"""
SELECT name, 1 FROM concord_counter_record WHERE store = %s AND shard = 0
    AND coalesce(last->>'kind', '') <> '{DELETED}' LIMIT {COUNT_MAX}"""
_OBSERVED_LOCKS: Final = f"""
SELECT name, 1 FROM concord_lock_record WHERE store = %s AND until > CURRENT_TIMESTAMP
LIMIT {COUNT_MAX}"""
_OBSERVED_QUEUES: Final = f"""
SELECT name, ready + delayed + in_flight FROM concord_queue_record
WHERE store = %s AND ready + delayed + in_flight > 0 LIMIT {COUNT_MAX}"""

Filter = Callable[[str, str], bool]
"""Selects objects by their primitive and their name."""
Counts = Iterator[tuple[str, int]]
"""Names, each with its number of messages, or else with 1. A name may be repeated."""


class StoreContents(Protocol):
    """The objects in one store. The iterators raise CoordinationError."""

    def counters(self, wanted: Filter, /) -> Counts:
        """Yield the counters that have been written, and not deleted."""

    def locks(self, wanted: Filter, /) -> Counts:
        """Yield the locks, semaphores, elections and barriers that have a holder."""

    def messages(self, wanted: Filter, /) -> Counts:
        """Yield the queues with their numbers of messages."""


@dataclass(frozen=True, slots=True)
class DatabaseContents:
    """Reads a database in DATABASES, which need not be a store any more."""

    using: str
    lock_file: str
    counter_prefixes: Collection[str]
    """The server skips the counters whose names start with none of these."""

    def counters(self, wanted: Filter) -> Counts:
        # A former store may lack the table of tombstones.
        has_tombstones = statements.run(self.using, _ANY_TOMBSTONE)
        sql = _COUNTERS.format(condition=_NOT_DELETED if has_tombstones else "")
        for prefix in self.counter_prefixes:
            last = ""
            while rows := statements.run(self.using, sql, last, len(prefix), prefix):
                yield from ((name, 1) for (name,) in rows if wanted("counter", name))
                (last,) = rows[-1]

    def locks(self, wanted: Filter) -> Counts:
        if database.is_postgresql(self.using):
            rows = statements.run(self.using, _LOCKS)
            yield from ((name, 1) for kind, name in rows if wanted(kind, name))
            return
        options = {"location": self.lock_file}
        store = StoreSettings(alias=self.using, backend=DATABASE, using=self.using, options=options)
        backend = lock_backends.BACKENDS.get(registry.vendor_of(store))
        if backend is None or backend.make_event_source is None:
            return
        source = backend.make_event_source(store)
        # Reading would create the file.
        if source is not None and registry.sidecar_path(store).exists():
            yield from _held_locks(source, wanted)

    def messages(self, wanted: Filter) -> Counts:
        for queue_id, name in statements.run(self.using, _QUEUES):
            if wanted("queue", name):
                ((count,),) = statements.run(self.using, _MESSAGES, queue_id)
                yield name, int(count)


@dataclass(frozen=True, slots=True)
class ServerContents:
    """Reads a Redis, ZooKeeper or RabbitMQ store in STORES."""

    alias: str

    def counters(self, wanted: Filter) -> Counts:
        for source in counter_backends.event_sources():
            if source.alias == self.alias:
                yield from ((name, 1) for name in source.live() if wanted("counter", name))

    def locks(self, wanted: Filter) -> Counts:
        for source in lock_backends.event_sources():
            if source.alias == self.alias:
                yield from _held_locks(source, wanted)

    def messages(self, wanted: Filter) -> Counts:
        for counter in queue_backends.counters():
            if counter.alias == self.alias:
                names = (name for name in counter.names() if wanted("queue", name))
                yield from ((name, counter.count(name).held) for name in names)
        if registry.settings_of(self.alias).backend == RABBITMQ:
            yield from self._rabbitmq_messages(wanted)

    def _rabbitmq_messages(self, wanted: Filter) -> Counts:
        names = queue_backends.queue_store(self.alias).names()
        (reader,) = (each for each in queue_backends.depth_readers() if each.alias == self.alias)
        for name in names:
            if wanted("queue", name):
                depth = reader.depth(name)
                if depth is None:
                    raise StoreUnavailable(f"Queue {name!r} does not respond.", store=self.alias)
                yield name, depth.ready


@dataclass(frozen=True, slots=True)
class ObservedContents:
    """Reads the observer's last records of a removed store, all of whose objects are abandoned."""

    alias: str

    def counters(self, _wanted: Filter) -> Counts:
        if not database.is_postgresql(conf.current().transactions.using):
            return iter(())  # There is no observer, and an older SQLite rejects the query.
        return self._read(_OBSERVED_COUNTERS)

    def locks(self, _wanted: Filter) -> Counts:
        return self._read(_OBSERVED_LOCKS)

    def messages(self, _wanted: Filter) -> Counts:
        return self._read(_OBSERVED_QUEUES)

    def _read(self, sql: str) -> Counts:
        for name, count in statements.run(conf.current().transactions.using, sql, self.alias):
            yield name, int(count)


def _held_locks(source: LockEventSource, wanted: Filter) -> Counts:
    resources = (each for each in source.live() if wanted(each.kind.value, each.name))
    while page := list(islice(resources, COUNT_MAX)):
        now_us = clock.time_ms() * 1000
        for resource, stored in zip(page, source.stored(page), strict=True):
            if any(holder.until_us > now_us for holder in stored.holders):
                yield resource.name, 1
