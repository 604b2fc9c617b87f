"""Checks the health of each server that Concord uses.

Each check is cheap, has a deadline and reuses its connection.
"""

from collections.abc import Callable, Iterator
from contextlib import contextmanager
from dataclasses import dataclass
from functools import partial
from typing import TYPE_CHECKING, Any, Final
from urllib.parse import urlsplit

from celery import current_app
from django.db import connections

from coordination import conf, registry
from coordination.celery_support import application
from coordination.connections.celery_broker import Broker
from coordination.connections.django_db.errors import StatementError
from coordination.connections.postgresql.pool import PostgreSQLPool
from coordination.connections.redis.address import is_redis
from coordination.exceptions import StoreUnavailable
from coordination.health import queries
from coordination.health.causes import Cause
from coordination.health.facts import CoordinatorFacts, ServerUse
from coordination.health.write_rejections import is_write_rejection
from coordination.kernel.settings.values import (
    DATABASE,
    RABBITMQ,
    ZOOKEEPER,
    Settings,
    StoreSettings,
)
from coordination.kernel.urls import MALFORMED, redact
from coordination.transactions.participants.registry import registered
from coordination.workers.heartbeat_store import get_heartbeat_store

if TYPE_CHECKING:
    from coordination.connections.rabbitmq.store import RabbitMQConnection, Steps

DEADLINE_MS: Final = 4_000
_WRITE_DEADLINE_MS: Final = 1_000
_PROBE_KEY: Final = "concord:health"
"""The Redis key, or key prefix, with which health checks test that a server accepts writes.

The key never exists, so the checks' `SET … XX` changes nothing.
"""
_PROBES_PER_PRIMARY: Final = 16
"""How many test writes a health check sends to a Redis Cluster for each of its primaries.

The keys hash to arbitrary primaries, so it takes this many to very likely reach every primary.
"""
_MISSING_SCHEMA: Final = ("42P01", "42703")
_IS_STILL_RUNNING: Final = f"""
SELECT FROM pg_stat_activity WHERE datname = current_database() AND state = 'active'
    AND starts_with(query, '{queries.MARKER}')
    AND query_start < clock_timestamp() - {DEADLINE_MS} * interval '1 millisecond'
"""


@dataclass(frozen=True, slots=True)
class ServerCheck:
    """How to check one server."""

    server: ServerUse
    run: Callable[[], Any]
    """Contacts the server, and raises an exception if the server is unavailable.

    The check of the coordinator's database returns `CoordinatorFacts`, or None if Concord's tables
    are missing. The check of the store that holds the heartbeats returns the heartbeats.
    """
    close: Callable[[], object] = lambda: None


def configured_checks() -> list[ServerCheck]:
    """Return the checks of the project's databases, stores and broker. Does no I/O."""
    settings = conf.current()
    checks = [*_database_checks(settings), *_store_checks(settings)]
    if application.has_broker():
        broker = BrokerConnection(current_app._get_current_object())  # type: ignore[attr-defined]
        server = ServerUse(cause=Cause.BROKER_UNREACHABLE, address=broker.address)
        checks.append(ServerCheck(server, broker.ping, broker.close))
    return checks


@conf.cached
def database_pool(alias: str) -> PostgreSQLPool:
    """Return the connection pool that is used to read health data and to write incidents."""
    return PostgreSQLPool(alias, store=alias)


def _is_essential(store: StoreSettings, settings: Settings) -> bool:
    named = {settings.default, settings.transactions.register, *(r.store for r in settings.routes)}
    supporting = {settings.transactions.mailbox, *settings.consensus.acceptors}
    return store.alias in named or store.alias not in supporting


def _database_checks(settings: Settings) -> Iterator[ServerCheck]:
    coordinator = settings.transactions.using
    stores = [store for store in settings.stores.values() if store.backend == DATABASE]
    acceptors = {store.using for store in stores if store.alias in settings.consensus.acceptors}
    essential = {coordinator, *(store.using for store in stores if _is_essential(store, settings))}
    essential |= {each.using for each in registered().values() if each.route is None}
    for alias in sorted((essential | acceptors) & set(connections.settings)):
        vendor, entry = connections[alias].vendor, connections.settings[alias]
        server = ServerUse(
            cause=Cause.DATABASE_UNREACHABLE,
            alias=alias,
            address=f"{entry['HOST']}:{entry['PORT']}" if entry["HOST"] else "",
            is_essential=alias in essential,
            is_acceptor=alias in acceptors,
            is_coordinator=alias == coordinator and vendor == "postgresql",
        )
        if vendor == "postgresql":
            pool = database_pool(alias)
            ping = partial(pool.run, queries.PING, (), deadline_ms=DEADLINE_MS)
            run = _CoordinatorReader(pool, settings).read if server.is_coordinator else ping
            yield ServerCheck(server, run, pool.drop)
        elif vendor != "sqlite":
            yield ServerCheck(server, partial(_ping_with_django, alias), connections.close_all)


def _ping_with_django(alias: str) -> None:
    try:
        with connections[alias].cursor() as cursor:
            cursor.execute("SELECT 1")
    except Exception:
        connections[alias].close()
        raise


class _CoordinatorReader:
    """Reads the health data from the coordinator's database.

    After a failed read, no new read starts while the earlier query is still running on the server,
    so blocked queries do not pile up.
    """

    def __init__(self, pool: PostgreSQLPool, settings: Settings) -> None:
        self._pool, self._settings = pool, settings
        self._has_failed = False

    def read(self) -> CoordinatorFacts | None:
        """Query the health data, or return None if the database lacks Concord's tables."""
        # A statement that waits for a locked table keeps its connection after the client has left.
        if self._has_failed and self._pool.run(_IS_STILL_RUNNING, (), deadline_ms=DEADLINE_MS):
            raise StoreUnavailable(
                "Queries on Concord's tables do not finish. The previous health query is still "
                "running; check whether another session has locked a table."
            )
        self._has_failed = True
        try:
            facts = queries.read_coordinator(self._pool, self._settings, deadline_ms=DEADLINE_MS)
        except StoreUnavailable as error:
            cause = error.__cause__
            if not isinstance(cause, StatementError) or cause.sqlstate not in _MISSING_SCHEMA:
                raise
            facts = None
        self._has_failed = False
        return facts


def _store_checks(settings: Settings) -> Iterator[ServerCheck]:
    for store in settings.stores.values():
        holds_heartbeats = store.alias == settings.transactions.mailbox
        ping = _ping_redis if is_redis(store.location) else _PINGS.get(store.backend)
        if ping is not None:
            server = ServerUse(
                cause=Cause.STORE_UNREACHABLE,
                alias=store.alias,
                address=_address(store.location),
                is_essential=_is_essential(store, settings),
                is_acceptor=store.alias in settings.consensus.acceptors,
                holds_heartbeats=holds_heartbeats,
            )
            run = partial(_read_heartbeats if holds_heartbeats else ping, store.alias)
            yield ServerCheck(server, run)


def _address(location: str) -> str:
    """Return the hosts and ports in a connection string, or "" if they cannot be identified."""
    redacted = redact(location)
    hosts = urlsplit(redacted).netloc if "://" in redacted else redacted.partition("/")[0]
    return hosts.strip("…")


def _read_heartbeats(alias: str) -> object:
    _ping_redis(alias)
    store = get_heartbeat_store()
    return None if store is None else store.read(deadline_ms=DEADLINE_MS)


def _ping_redis(alias: str) -> None:
    store = registry.redis_store(alias)
    primaries = len(store.call_all("PING", deadline_ms=DEADLINE_MS))
    count = 1 if primaries == 1 else primaries * _PROBES_PER_PRIMARY
    writes = [("SET", f"{_PROBE_KEY}:{index}", "", "XX") for index in range(count)]
    with _only_write_rejections():
        store.pipeline(writes, deadline_ms=_WRITE_DEADLINE_MS)


@contextmanager
def _only_write_rejections() -> Iterator[None]:
    """Suppress the errors of a test write to Redis, unless they show that it rejects all writes.

    Other errors may concern only the test key: an ACL may deny it, or its Redis Cluster hash slot
    may be migrating.
    """
    try:
        yield
    except Exception as error:  # the stores and the broker have different clients
        if is_write_rejection(str(error)):
            raise


def _ping_zookeeper(alias: str) -> None:
    store = registry.zookeeper_store(alias)
    from coordination.connections.zookeeper.requests import Exists

    store.execute(Exists(f"{store.root}/concord"), deadline_ms=DEADLINE_MS)


def _ping_rabbitmq(alias: str) -> None:
    store = registry.rabbitmq_store(alias)
    from coordination.connections.rabbitmq.store import ConnectionRole

    def open_a_channel(connection: "RabbitMQConnection") -> "Steps[None]":
        channel = yield from connection.channel()
        channel.retire()

    store.run(open_a_channel, role=ConnectionRole.CONSUME, mutates=False, deadline_ms=DEADLINE_MS)


_PINGS: Final = {ZOOKEEPER: _ping_zookeeper, RABBITMQ: _ping_rabbitmq}


class BrokerConnection:
    """A connection to Celery's broker that stays open between pings."""

    def __init__(self, app: Any) -> None:
        self._app = app
        self._broker: Broker | None = None
        self.address = _address(str(app.conf.broker_write_url))

    def ping(self) -> None:
        """Ping a Redis or RabbitMQ broker. For any other broker, only open the connection."""
        if application.has_malformed_broker_url(self._app):
            raise StoreUnavailable(MALFORMED)
        self._broker = self._broker or Broker(self._app.connection_for_write())
        self._broker.read(_ping_broker, timeout_s=DEADLINE_MS / 1000)

    def close(self) -> None:
        """Close the connection. Never raises."""
        if self._broker is not None:
            self._broker.close()


def _ping_broker(connection: Any) -> None:
    kind = connection.transport.driver_type
    if kind == "redis":
        client = connection.default_channel.client
        client.ping()
        with _only_write_rejections():
            client.set(_PROBE_KEY, "", xx=True)
    elif kind == "amqp":
        connection.channel().close()
