"""Reads and writes a mark in each kind of store. See `continuity` for what a mark proves."""

from __future__ import annotations

from abc import ABC, abstractmethod
from collections.abc import Callable, Iterable
from contextlib import AbstractContextManager
from dataclasses import dataclass
from sqlite3 import Connection
from typing import TYPE_CHECKING, ClassVar, Final

from coordination import registry
from coordination.base.observer.losses.continuity import UNKNOWN, MarkReading, MarkState
from coordination.connections import sqlstates
from coordination.connections.django_db import database
from coordination.connections.django_db.database import Statement, StatementError

if TYPE_CHECKING:
    from coordination.connections.rabbitmq.store import RabbitMQConnection, Steps
    from coordination.connections.redis.store import RedisStore

DEADLINE_MS: Final = 2_000

_READ: Final = "SELECT coalesce(max(mark), 0) FROM concord_store_mark WHERE name = %s"
_CREATE: Final = "INSERT INTO concord_store_mark VALUES (%s, 0) ON CONFLICT DO NOTHING"
_WRITE: Final = "UPDATE concord_store_mark SET mark = %s WHERE name = %s AND mark = %s"
# A promotion changes the timeline, and a restored dump one of the others.
IDENTITY: Final = f"""
SELECT concat_ws(' ', coalesce(concord_cluster_id(), '{UNKNOWN}'),
    coalesce(concord_timeline(), '{UNKNOWN}'),
    (SELECT oid FROM pg_database WHERE datname = current_database()),
    'concord_store_mark'::regclass::oid)
"""  # noqa: S608 - a constant
_REDIS_WRITE: Final = """
if (tonumber(redis.call('GET', KEYS[1])) or 0) ~= tonumber(ARGV[1]) then return 0 end
redis.call('SET', KEYS[1], ARGV[2])
return 1
"""


class Marks(ABC):
    """The marks of one store. Methods raise the errors of the store's client."""

    interval_us: ClassVar[int] = 0
    """The least time between two marks."""
    reads_any_mark: ClassVar[bool] = True
    """False if `read` finds only the marks that the coordinator remembers."""

    def parts(self) -> Iterable[str]:
        """Name the parts of the store that can lose data separately. Each gets a mark."""
        return ("",)

    @abstractmethod
    def read(self, part: str, state: MarkState) -> MarkReading:
        """Return the store's mark."""

    @abstractmethod
    def write(self, part: str, state: MarkState) -> bool:
        """Replace the confirmed mark with the offered one. Return False if the store has another.

        An unconditional write would hide a loss since the read, or lower the mark if it came late.
        """


@dataclass(frozen=True)
class PostgreSQLMarks(Marks):
    """Keeps the mark in a row."""

    using: str

    def read(self, part: str, state: MarkState) -> MarkReading:
        read = Statement(_READ, (state.name,))
        try:
            results = database.run(self.using, read, Statement(IDENTITY), deadline_ms=DEADLINE_MS)
        except StatementError as error:
            if error.sqlstate == sqlstates.UNDEFINED_TABLE:
                return MarkReading(0)
            raise
        return MarkReading(*(result.rows[0][0] for result in results))

    def write(self, part: str, state: MarkState) -> bool:
        create = () if state.confirmed else (Statement(_CREATE, (state.name,)),)
        write = Statement(_WRITE, (state.offered, state.name, state.confirmed))
        results = database.run(self.using, *create, write, deadline_ms=DEADLINE_MS)
        return results[-1].status == "UPDATE 1"


@dataclass(frozen=True)
class SqliteMarks(Marks):
    """Keeps the mark in a row of Django's file or of the lock file."""

    reading: Callable[[int], AbstractContextManager[Connection]]
    writing: Callable[[int], AbstractContextManager[Connection]]
    creates_table: bool = False
    """True for the lock file, whose schema lacks the table."""

    def read(self, part: str, state: MarkState) -> MarkReading:
        with self.reading(DEADLINE_MS) as db:
            if not db.execute("PRAGMA table_info(concord_store_mark)").fetchall():
                return MarkReading(0)
            return MarkReading(db.execute(_READ % "?", (state.name,)).fetchall()[0][0])

    def write(self, part: str, state: MarkState) -> bool:
        with self.writing(DEADLINE_MS) as db:
            if self.creates_table:
                db.execute("CREATE TABLE IF NOT EXISTS concord_store_mark (name PRIMARY KEY, mark)")
            db.execute(_CREATE % "?", (state.name,))
            values = state.offered, state.name, state.confirmed
            return db.execute(_WRITE.replace("%s", "?"), values).rowcount == 1


@dataclass(frozen=True)
class RedisMarks(Marks):
    """Keeps a mark on each primary, or only on the one that holds `hash_tag`."""

    get_store: Callable[[], RedisStore]
    hash_tag: str = ""

    def parts(self) -> Iterable[str]:
        return (self.hash_tag,) if self.hash_tag else self.get_store().hash_tag_per_primary()

    def read(self, part: str, state: MarkState) -> MarkReading:
        return _parse(self.get_store().call("GET", self._key(part, state)))

    def write(self, part: str, state: MarkState) -> bool:
        script = self.get_store().script(_REDIS_WRITE)
        return bool(script([self._key(part, state)], [state.confirmed, state.offered]))

    def _key(self, part: str, state: MarkState) -> str:
        return f"concord:{{{part}}}:mark:{state.name}"


@dataclass(frozen=True)
class ZooKeeperMarks(Marks):
    """Keeps the mark in a node."""

    alias: str

    def read(self, part: str, state: MarkState) -> MarkReading:
        return self._read(state)[0]

    def write(self, part: str, state: MarkState) -> bool:
        from coordination.connections.zookeeper import requests

        store, path = registry.zookeeper_store(self.alias), self._path(state)
        if not state.confirmed:
            requests.create_missing(requests.with_ancestors(path), store.execute)
        found, version = self._read(state)
        if found.mark != state.confirmed:
            return False
        write = requests.SetData(path, b"%d" % state.offered, version)
        return not isinstance(store.execute(requests.Multi([write]))[0], Exception)

    def _read(self, state: MarkState) -> tuple[MarkReading, int]:
        store, path = registry.zookeeper_store(self.alias), self._path(state)
        from coordination.connections.zookeeper.requests import GetData, Sync

        _, node = store.execute(Sync(path), GetData(path))  # a follower may lag
        if isinstance(node, Exception):
            return MarkReading(0), 0
        return _parse(node[0]), node[1].version

    def _path(self, state: MarkState) -> str:
        return f"{registry.zookeeper_store(self.alias).root}/concord/marks/{state.name}"


@dataclass(frozen=True)
class RabbitMQMarks(Marks):
    """Keeps the mark in the name of a durable exchange.

    A message would seem lost while another observer holds it. AMQP cannot list exchanges, so an
    older or newer mark reads as none.
    """

    alias: str
    reads_any_mark = False
    interval_us = 5_000_000  # each mark changes the metadata of the whole cluster

    def read(self, part: str, state: MarkState) -> MarkReading:
        store = registry.rabbitmq_store(self.alias)
        from coordination.connections.rabbitmq.store import ConnectionRole

        def steps(connection: RabbitMQConnection) -> Steps[MarkReading]:
            for mark in filter(None, (state.offered, state.confirmed, state.offered)):
                if (yield from connection.has_exchange(self._exchange(state, mark))):
                    return MarkReading(mark)
            return MarkReading(0)

        return store.run(steps, role=ConnectionRole.CONSUME, mutates=False)

    def write(self, part: str, state: MarkState) -> bool:
        from coordination.connections.rabbitmq.store import ConnectionRole

        def steps(connection: RabbitMQConnection) -> Steps[bool]:
            old = self._exchange(state, state.confirmed)
            if state.confirmed and not (yield from connection.has_exchange(old)):
                return False
            channel = yield from connection.channel()
            try:
                yield channel.declare_exchange(self._exchange(state, state.offered), "fanout")
                yield channel.delete_exchange(old)
            finally:
                channel.retire()
            return True

        return registry.rabbitmq_store(self.alias).run(steps, role=ConnectionRole.CONSUME)

    def _exchange(self, state: MarkState, mark: int) -> str:
        return f"concord.mark.{state.name}.{mark}"


def _parse(value: bytes | None) -> MarkReading:
    return MarkReading(int(value) if value and value.isdigit() and len(value) <= 17 else 0)
