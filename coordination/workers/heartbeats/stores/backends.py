"""Chooses where the processes store their heartbeats."""

from coordination import conf, registry
from coordination.connections.django_db import database
from coordination.workers.heartbeats.stores.protocol import HeartbeatStore


@conf.cached
def get_heartbeat_store() -> HeartbeatStore | None:
    """Return the heartbeat store of this `NODE`, or None without both Redis and PostgreSQL."""
    settings = conf.current()
    if (mailbox := settings.transactions.mailbox) is not None:
        from coordination.workers.heartbeats.stores.redis import RedisHeartbeatStore

        return RedisHeartbeatStore(registry.redis_store(mailbox), settings.node)
    if database.is_postgresql(settings.transactions.using):
        from coordination.workers.heartbeats.stores.postgresql import PostgreSQLHeartbeatStore

        return PostgreSQLHeartbeatStore(settings.transactions.using, settings.node)
    return None


def sends_heartbeats() -> bool:
    """Return whether the project has a heartbeat store, without loading its client library."""
    settings = conf.current().transactions
    return settings.mailbox is not None or database.is_postgresql(settings.using)
