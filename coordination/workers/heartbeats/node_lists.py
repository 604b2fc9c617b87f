"""Keeps, in each kind of store, the nodes that use it and the time of their last announcement."""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass
from typing import TYPE_CHECKING, Final, Protocol

from coordination import registry
from coordination.base.observer.losses.tables import StoreMark
from coordination.connections.django_db.deadlines import statement_deadline
from coordination.kernel.settings.values import DATABASE, RABBITMQ, ZOOKEEPER

if TYPE_CHECKING:
    from coordination.connections.rabbitmq.store import RabbitMQConnection, Steps

TTL_MS: Final = 1_800_000
"""How long an entry counts."""
_REDIS_KEY: Final = "concord:{nodes}:seen"
_QUEUE: Final = "concord.nodes"
_QUEUE_LIMITS: Final = {"x-message-ttl": TTL_MS, "x-expires": TTL_MS, "x-max-length": 200}
_ROW: Final = "node "


class NodeList(Protocol):
    """One store's list. Methods raise the errors of the store's client."""

    def add(self, entry: str, now_ms: int) -> None:
        """Add or renew an entry."""

    def read(self) -> Mapping[str, int]:
        """Return the time of each entry, possibly also of expired ones."""


def node_list(alias: str) -> NodeList:
    """Return the list in a store."""
    store = registry.settings_of(alias)
    if store.backend == DATABASE:
        return _DatabaseNodeList(store.using)
    if store.backend == ZOOKEEPER:
        return _ZooKeeperNodeList(alias)
    return _RabbitMQNodeList(alias) if store.backend == RABBITMQ else _RedisNodeList(alias)


@dataclass(frozen=True)
class _DatabaseNodeList:
    using: str

    def add(self, entry: str, now_ms: int) -> None:
        rows, name = StoreMark.objects.using(self.using), _ROW + entry
        with statement_deadline(self.using):
            if not rows.filter(name=name).update(mark=now_ms):
                rows.bulk_create([StoreMark(name=name, mark=now_ms)], ignore_conflicts=True)

    def read(self) -> Mapping[str, int]:
        rows = StoreMark.objects.using(self.using).filter(name__startswith=_ROW)
        with statement_deadline(self.using):
            return {row.name.removeprefix(_ROW): row.mark for row in rows}


@dataclass(frozen=True)
class _RedisNodeList:
    alias: str

    def add(self, entry: str, now_ms: int) -> None:
        commands = ("HSET", _REDIS_KEY, entry, now_ms), ("PEXPIRE", _REDIS_KEY, TTL_MS)
        registry.redis_store(self.alias).pipeline(commands)

    def read(self) -> Mapping[str, int]:
        flat = registry.redis_store(self.alias).call("HGETALL", _REDIS_KEY)
        return {entry.decode(): int(at) for entry, at in zip(flat[::2], flat[1::2], strict=True)}


@dataclass(frozen=True)
class _ZooKeeperNodeList:
    alias: str

    def add(self, entry: str, now_ms: int) -> None:
        store = registry.zookeeper_store(self.alias)
        from coordination.connections.zookeeper import requests

        path = f"{store.root}/concord/nodes/{entry}"
        requests.create_missing(requests.with_ancestors(path), store.execute)
        store.execute(requests.Multi([requests.SetData(path, b"%d" % now_ms)]))

    def read(self) -> Mapping[str, int]:
        store = registry.zookeeper_store(self.alias)
        from coordination.connections.zookeeper.requests import GetChildren, GetData

        (listed,) = store.execute(GetChildren(top := f"{store.root}/concord/nodes"))
        if isinstance(listed, Exception) or not listed[0]:
            return {}
        nodes = store.execute(*(GetData(f"{top}/{entry}") for entry in listed[0]))
        return {
            entry: int(node[0] or 0)
            for entry, node in zip(listed[0], nodes, strict=True)
            if not isinstance(node, Exception)
        }


@dataclass(frozen=True)
class _RabbitMQNodeList:
    """Keeps the entries as expiring messages, because AMQP cannot list anything else."""

    alias: str

    def add(self, entry: str, now_ms: int) -> None:
        store = registry.rabbitmq_store(self.alias)
        from coordination.connections.rabbitmq.store import AmqpMessage, ConnectionRole

        def steps(connection: RabbitMQConnection) -> Steps[None]:
            channel = yield from connection.channel()
            try:
                yield channel.confirm()
                yield channel.declare_exchange(_QUEUE, "fanout")
                yield channel.declare(_QUEUE, _QUEUE_LIMITS)
                yield channel.bind(_QUEUE, _QUEUE, "")
                yield channel.publish(_QUEUE, [AmqpMessage("", entry, str(now_ms), {})], [None])
            finally:
                channel.retire()

        store.run(steps, role=ConnectionRole.PUBLISH)

    def read(self) -> Mapping[str, int]:
        store = registry.rabbitmq_store(self.alias)
        from coordination.connections.rabbitmq.store import ConnectionRole

        def steps(connection: RabbitMQConnection) -> Steps[dict[str, int]]:
            channel = yield from connection.channel()
            entries = {}
            try:
                yield channel.declare(_QUEUE, _QUEUE_LIMITS)
                while (message := (yield channel.get(_QUEUE))) is not None:
                    entries[message.id] = int(message.body)
            finally:
                channel.retire()  # which requeues the messages
            return entries

        return store.run(steps, role=ConnectionRole.CONSUME, mutates=False)
