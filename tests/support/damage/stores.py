"""Direct access to each kind of store, with its client library instead of Concord.

`back_up()` takes a copy, `roll_back()` puts that copy back, and `flush()` deletes everything.
"""

import shutil
import sqlite3
from contextlib import closing, contextmanager

import kombu
import psycopg

from tests.support.connections.own_redis import OwnRedis
from tests.support.connections.own_zookeeper import OwnZooKeeper
from tests.support.process_trees import frozen_process
from tests.support.scratch_databases import drop_database
from tests.support.waiting import until

#: The tables of the lock, counter and queue stores, without the observer's records.
STORE_TABLES = [
    f"concord_{name}"
    for name in (
        "lock",
        "lock_claim",
        "lock_answer",
        "counter",
        "counter_answer",
        "queue",
        "queue_message",
        "queue_tally",
        "queue_answer",
    )
]


class Database:
    """A whole PostgreSQL database."""

    def __init__(self, url, name):
        self.url, self.name = url, name

    def sql(self, text):
        with psycopg.connect(self.url, dbname=self.name, autocommit=True) as connection:
            cursor = connection.execute(text)
            assert cursor.description or cursor.rowcount, f"no row was changed by {text}"
            return cursor.fetchall() if cursor.description else None

    def back_up(self):
        with self._closed() as admin:
            admin.execute(f"CREATE DATABASE {self.name}_backup TEMPLATE {self.name}")
            admin.execute(f"ALTER DATABASE {self.name} ALLOW_CONNECTIONS true")

    def roll_back(self):
        with self._closed() as admin:
            admin.execute(f"ALTER DATABASE {self.name} RENAME TO {self.name}_lost")
            admin.execute(f"ALTER DATABASE {self.name}_backup RENAME TO {self.name}")

    def close(self):
        with psycopg.connect(self.url, autocommit=True) as admin:
            for suffix in ("backup", "lost"):
                drop_database(admin, self.url, f"{self.name}_{suffix}")

    @contextmanager
    def _closed(self):
        """Disconnect all clients and roll back their prepared transactions."""
        with psycopg.connect(self.url, autocommit=True) as admin:
            with psycopg.connect(self.url, dbname=self.name, autocommit=True) as inside:
                admin.execute(f"ALTER DATABASE {self.name} ALLOW_CONNECTIONS false")
                terminate = """
                    SELECT pg_terminate_backend(pid, 30000) FROM pg_stat_activity
                    WHERE datname = current_database() AND pid <> pg_backend_pid()
                        AND backend_type = 'client backend'"""
                while inside.execute(terminate).rowcount:
                    pass
                prepared = "SELECT gid FROM pg_prepared_xacts WHERE database = current_database()"
                for (gid,) in inside.execute(prepared).fetchall():
                    inside.execute(f"ROLLBACK PREPARED '{gid}'")
            yield admin


class StoreTables:
    """The stores' tables in the coordinator's database."""

    setting = {"BACKEND": "database"}

    def __init__(self, database):
        self.sql = database.sql

    def back_up(self):
        self._for_each_table("CREATE TABLE backup_{0} AS TABLE {0}")

    def roll_back(self):
        self._for_each_table("TRUNCATE {0}; INSERT INTO {0} TABLE backup_{0}")

    def flush(self):
        self._for_each_table("TRUNCATE {0}")

    def _for_each_table(self, statement):
        # Waiting for the locks could deadlock with the load.
        statements = [
            f"LOCK {', '.join(STORE_TABLES)} NOWAIT",
            *map(statement.format, STORE_TABLES),
        ]
        until(lambda: not self.sql(";".join(statements)), retry_on=psycopg.errors.LockNotAvailable)


class SQLite:
    """One file: the database, or the sidecar that holds its locks."""

    setting = {"BACKEND": "database", "USING": "sqlite"}

    def __init__(self, path):
        self._path = path

    def sql(self, text):
        with self._connect() as connection:
            connection.executescript(f"BEGIN IMMEDIATE; {text}; COMMIT")
            assert connection.total_changes, f"no row was changed by {text}"

    def back_up(self):
        with self._connect() as file, self._connect(".backup") as backup:
            file.backup(backup)

    def roll_back(self):
        with self._connect() as file, self._connect(".backup") as backup:
            backup.backup(file)

    def flush(self):
        with self._connect() as file:
            tables = file.execute("SELECT name FROM sqlite_master WHERE type = 'table'").fetchall()
        kept = ("django_migrations", "clock")
        self.sql(";".join(f"DELETE FROM {name}" for (name,) in tables if name not in kept))

    def _connect(self, suffix=""):
        return closing(sqlite3.connect(f"{self._path}{suffix}", timeout=60, isolation_level=None))


class Redis:
    def __init__(self, folder):
        self._server = OwnRedis(folder)
        self.setting = {"BACKEND": "redis", "LOCATION": self._server.url, "DURABILITY": "memory"}

    def edit(self, pattern, script):
        """Run Lua atomically on each `key` that matches."""
        loop = f"""
            local keys = redis.call('KEYS', ARGV[1])
            for _, key in ipairs(keys) do {script} end
            return #keys"""
        with self._server.client() as client:
            assert client.eval(loop, 0, pattern), f"no key matches {pattern}"

    def back_up(self):
        with self._server.client() as client:
            client.save()

    def roll_back(self):
        self._server.kill()
        self._server.start()

    def flush(self):
        with self._server.client() as client:
            client.flushall()

    def close(self):
        self._server.kill()


class ZooKeeper:
    def __init__(self, folder):
        self._server = OwnZooKeeper(folder)
        self._server.start()
        self._data, self._backup = self._server.folder / "data", folder / "backup"
        self.client = self._server.client
        self.setting = {"BACKEND": "zookeeper", "LOCATION": self._server.hosts}

    def back_up(self):
        with frozen_process(self._server.process.pid):
            shutil.copytree(self._data, self._backup)

    def roll_back(self):
        self._server.kill()
        self._server.empty()
        self._backup.rename(self._data)
        self._server.start()

    def flush(self):
        self._backup.mkdir()
        self.roll_back()

    def close(self):
        self._server.kill()


class RabbitMQ:
    """The target's queue on the broker."""

    QUEUE = "concord.queue.target"

    def __init__(self, url):
        self._url = url
        self.setting = {"BACKEND": "rabbitmq", "LOCATION": url}

    @contextmanager
    def channel(self):
        with kombu.Connection(self._url, transport_options={"confirm_publish": True}) as broker:
            yield broker.channel()

    def remove(self, count):
        with self.channel() as channel:
            for _ in range(count):
                channel.basic_ack(channel.basic_get(self.QUEUE).delivery_tag)

    def back_up(self):
        with self.channel() as channel:  # closing it puts the messages back
            self._backup = [channel.basic_get(self.QUEUE) for _ in range(40)]

    def roll_back(self):
        with self.channel() as channel:
            channel.queue_purge(self.QUEUE)
            for message in self._backup:
                channel.basic_publish(message, routing_key=self.QUEUE)

    def flush(self):
        with self.channel() as channel:
            channel.queue_delete(self.QUEUE)

    def close(self):
        with self.channel() as channel:
            for name in ("target", *(f"other-{number}" for number in range(10))):
                channel.queue_delete(f"concord.queue.{name}")
                channel.queue_delete(f"concord.queue.{name}.dlq")
