"""Points the project at one kind of store, with a proxy in front of every server."""

import gc
import secrets
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, suppress
from urllib.parse import urlsplit

import pytest
from celery import current_app
from django.conf import settings
from django.db import Error, connections
from django.db.backends.base.base import BaseDatabaseWrapper
from django.test.utils import modify_settings, override_settings
from kombu import Connection

from coordination.caches.client.aliases import tiers_by_alias
from coordination.connections.zookeeper.store import ZooKeeperStore
from coordination.consensus.operations import bootstrap
from coordination.consensus.stores.backends import quorum
from tests.support import databases
from tests.support.alerts.receivers import WebhookHandler, receiving
from tests.support.connections import sqlite_files
from tests.support.connections.own_redis import OwnRedis
from tests.support.guarded import installing
from tests.support.interruptions import limits, protocols
from tests.support.interruptions.network import Network
from tests.support.interruptions.rows.caches import cache_settings
from tests.support.interruptions.rows.queues import task_settings
from tests.support.interruptions.sqlite_statements import TIMEOUT_S, Statements
from tests.support.transactions import ledger
from tests.support.transactions.broker import arguments_of
from tests.support.transactions.payments.provider import running_provider

SQLITE = "interrupted"
#: Threads keep their connection objects, so the alias keeps one dict for all of its files.
_SQLITE_ENTRY = {}
_SECRET = "whsec_" + "A" * 32
_OPTIONS = {"DEADLINE": limits.GENEROUS_S, "CONNECT": limits.GENEROUS_S}


class World:
    """The servers and settings that the cells of one store share."""

    def __init__(self, store, request, stack):
        self.store = store
        self.using = {"postgresql": "database"}.get(store, store)
        self.database = SQLITE if store == "sqlite" else "default"
        self.deadlines = {}
        """The result of `limits.find_deadlines` for each scene."""
        self.stack, self._request = stack, request
        self._folder = request.getfixturevalue("tmp_path_factory").mktemp(store)
        self.patch = stack.enter_context(pytest.MonkeyPatch.context())
        self.network = Network()
        self.statements = None
        self._start_redis()
        stack.callback(self.network.close)
        stack.callback(_close_zookeeper_clients)
        stack.callback(_close_connections)
        self._proxy_databases()
        self._connect_broker()
        self.webhook = stack.enter_context(receiving(WebhookHandler))
        self.provider = stack.enter_context(running_provider())
        self.provider_port = self.network.proxy(self.provider.port, protocols.Protocol())
        stack.enter_context(modify_settings(INSTALLED_APPS={"append": "tests.support.guarded"}))
        stack.enter_context(
            override_settings(COORDINATION=self._coordination(), CACHES=cache_settings(self))
        )
        stack.callback(gc.collect)  # ends the heartbeats of memberships, which would reconnect
        stack.callback(lambda: [tiers.close() for tiers in tiers_by_alias().values()])
        stack.enter_context(override_settings(TASKS=task_settings(self)))
        for path, seconds in limits.RECOVERY_LIMITS.items():
            limits.set_limit(self.patch, path, seconds)
        self._create_tables()
        self.second = stack.enter_context(ThreadPoolExecutor(1, "second-caller"))

    def redis_url(self, number, *, is_direct=False):
        if is_direct:
            return f"redis://127.0.0.1:{self._redis.port}/{number}"
        login = f"{self.redis.USER}:{self.redis.PASSWORD}"
        return f"redis://{login}@127.0.0.1:{self._redis_port}/{number}"

    def heal(self):
        self.network.heal()
        self.redis.allow_all()
        if self.statements:
            self.statements.heal()

    def take_tasks(self, queue):
        """Remove the tasks from one of the broker's queues, and return their arguments."""
        channel = self.broker.default_channel
        with suppress(*self.broker.channel_errors):  # the queue does not exist yet
            while message := channel.basic_get(queue, no_ack=True):
                is_raw = self.store == "rabbitmq"
                body = (channel.message_to_python(message) if is_raw else message).decode()
                yield arguments_of(body)

    def delete_queues(self, name):
        """Delete a queue's quorum queues, of which RabbitMQ could not keep thousands."""
        if self.store == "rabbitmq":
            for each in (name, f"{name}.dlq"):
                self.broker.default_channel.queue_delete(f"concord.queue.{each}")

    def _start_redis(self):
        durable = ("--appendonly", "yes", "--appendfsync", "always")
        self._redis = OwnRedis(self._folder, *(durable if self.store == "paxos" else ()))
        self.stack.callback(self._redis.kill)
        self.redis = protocols.Redis(self.stack.enter_context(self._redis.client()))
        self._redis_port = self.network.proxy(self._redis.port, self.redis)

    def _proxy_databases(self):
        for alias in databases.ALIASES:
            databases.empty(alias)
            entry = connections.settings[alias]
            port = self.network.proxy(int(entry["PORT"]), protocols.PostgreSQL())
            self.patch.setitem(entry, "PORT", port)
            self.patch.setitem(entry, "OPTIONS", entry["OPTIONS"] | {"sslmode": "disable"})
        _close_connections()
        for alias in databases.ALIASES:
            self.stack.callback(databases.empty, alias)

    def _connect_broker(self):
        direct, self._broker_url = self.redis_url(0, is_direct=True), self.redis_url(0)
        if self.store == "rabbitmq":
            direct = self._request.getfixturevalue("rabbitmq_url")
            port = urlsplit(direct).port
            proxied = self.network.proxy(port, protocols.RabbitMQ())
            self._broker_url = direct.replace(f":{port}", f":{proxied}")
        self.broker = self.stack.enter_context(Connection(direct))
        self.patch.setenv("CELERY_BROKER_URL", self._broker_url)
        self.patch.setattr(current_app._get_current_object(), "_pool", None)
        self.patch.setattr(current_app.amqp, "_producer_pool", None)

    def _coordination(self):
        stores = {
            "redis": {"BACKEND": "redis", "LOCATION": self.redis_url(1)},
            "database": {"BACKEND": "database", "USING": "default"},
        }
        more = {"CONTINUATIONS": ["interrupted.*"]}
        port = self.network.proxy(self.webhook.port, protocols.Protocol())
        webhook = {"URL": f"http://127.0.0.1:{port}/", "SECRET": _SECRET, "PLAIN_HTTP": True}
        more["ALERTS"] = {"WEBHOOK": webhook, "TIMEOUT": limits.GENEROUS_S}
        if self.store == "sqlite":
            stores["sqlite"] = {"BACKEND": "database", "USING": SQLITE}
        if self.store == "rabbitmq":
            stores["rabbitmq"] = {"BACKEND": "rabbitmq", "LOCATION": self._broker_url}
        if self.store in ("zookeeper", "paxos"):
            port = int(self._request.getfixturevalue("zookeeper_hosts").rpartition(":")[2])
            port = self.network.proxy(port, protocols.ZooKeeper())
            location = f"127.0.0.1:{port}/{secrets.token_hex(4)}"
            stores["zookeeper"] = {"BACKEND": "zookeeper", "LOCATION": location}
        if self.store == "paxos":
            more["CONSENSUS"] = {"ACCEPTORS": list(stores), "DEADLINE": limits.GENEROUS_S}
        stores = {alias: store | {"OPTIONS": _OPTIONS} for alias, store in stores.items()}
        if self.store == "sqlite":
            self._add_sqlite()
            stores["sqlite"]["OPTIONS"] = {"DEADLINE": limits.GENEROUS_S}
        return settings.COORDINATION | {"STORES": stores, **more}

    def _add_sqlite(self):
        options = {"init_command": "PRAGMA journal_mode=WAL", "timeout": TIMEOUT_S}
        _SQLITE_ENTRY.update(connections.settings["default"], ENGINE="django.db.backends.sqlite3")
        _SQLITE_ENTRY.update(NAME=str(self._folder / "project.sqlite3"), OPTIONS=options)
        self.patch.setitem(connections.settings, SQLITE, _SQLITE_ENTRY)
        self.stack.callback(_forget_connection, SQLITE)
        self.statements = Statements(self.network, self.patch)

    def _create_tables(self):
        if self.store == "sqlite":
            sqlite_files.migrate(SQLITE)
        if self.store == "paxos":
            bootstrap(quorum(), deadline_ms=limits.GENEROUS_MS)
        self.stack.enter_context(installing.tables(self.database))
        self.stack.enter_context(ledger.ledgers())
        self.stack.callback(_close_connections)


class Worlds(ExitStack):
    """Keeps one world until a cell needs another store, because building it takes a second."""

    def __init__(self, request):
        super().__init__()
        self._request, self._world = request, None

    def discard(self):
        """Keep what a failed cell left behind from failing the next."""
        self._world = None
        self.close()

    def of(self, store):
        if self._world is None or self._world.store != store:
            self.discard()
            self._world = World(store, self._request, self)
        return self._world


def _forget_connection(alias):
    connections[alias].close()
    del connections[alias]


def _close_zookeeper_clients():
    """Close the clients that background work has reopened. They would reconnect forever."""
    for each in gc.get_objects():
        if issubclass(type(each), ZooKeeperStore):
            each.close()


def _close_connections():
    """Close Django's connections in all threads, including the idle ones of thread pools."""
    for each in gc.get_objects() + connections.all(initialized_only=True):
        if issubclass(type(each), BaseDatabaseWrapper):
            each.inc_thread_sharing()
            with suppress(Error):
                each.close()
            each.dec_thread_sharing()
