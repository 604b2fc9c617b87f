"""Each kind of hand-over makes a process check its local copies."""

import asyncio
import subprocess
import sys
import threading
from uuid import uuid4

import pytest
import redis
import redis.asyncio
from asgiref.sync import async_to_sync
from asgiref.testing import ApplicationCommunicator
from celery import Celery
from celery.signals import task_prerun
from channels.consumer import AsyncConsumer, SyncConsumer
from channels.routing import ProtocolTypeRouter
from channels.sessions import CookieMiddleware
from django.contrib.auth.models import Group
from django.core.signals import request_started
from django.db import IntegrityError, connection, transaction
from django.db.utils import ConnectionHandler
from django.http import HttpResponse
from django.test import AsyncClient, Client
from django.urls import path

from coordination import barrier, election, lock, multilock, queue, semaphore
from coordination.caches import WriteNotifyCache
from coordination.runtime import hand_overs
from coordination.runtime.attempt_context import run_attempt
from coordination.transactions.participants.context import Context
from tests.support.caches.backends import location
from tests.support.caches.missed_changes import FOREVER, copy_and_stop_listening

pytestmark = [
    pytest.mark.guarantee(name="current-reads"),
    pytest.mark.django_db(transaction=True),
]
urlpatterns = []


class Value:
    """A cached value that another process changes without this one's being notified."""

    def __init__(self, reader, writer):
        self._reader = reader
        self._writer = writer
        self._latest = 0

    def change(self):
        self._reader.get("key")  # uses up any earlier hand-over
        self._latest += 1
        self._writer.set("key", self._latest)

    def is_current(self, *_):
        return self._reader.get("key") == self._latest


@pytest.fixture
def value(monkeypatch):
    prefix = f"test-{uuid4().hex[:12]}"
    reader, writer = (
        WriteNotifyCache(location(), {"KEY_PREFIX": prefix, "OPTIONS": options})
        for options in (FOREVER, {"MAX_STALENESS": 0})
    )
    writer.set("key", 0)
    copy_and_stop_listening(reader, "key", monkeypatch)
    value = Value(reader, writer)
    value.change()
    yield value
    reader.tiers.close()
    writer.tiers.close()


@pytest.fixture
def name():
    return f"test:{uuid4().hex}"


@pytest.mark.cases(quick="all")
@pytest.mark.parametrize(
    "get", [lambda: Client().get("/"), lambda: async_to_sync(AsyncClient().get)("/")]
)
def test_request(value, settings, monkeypatch, get):
    view = path("", lambda _: HttpResponse(str(value.is_current())))
    monkeypatch.setattr(sys.modules[__name__], "urlpatterns", [view])
    settings.ROOT_URLCONF = __name__
    settings.MIDDLEWARE = []

    assert get().content == b"True"


@pytest.mark.parametrize("way", ["lock", "pipeline", "async"])
def test_lock_that_is_built_on_redis_py(value, name, way):
    async def read_under_async_lock():
        async with redis.asyncio.Redis.from_url(location()) as client:
            await client.ping()
            value.change()
            async with client.lock(name, timeout=60):
                return value.is_current()

    with redis.Redis.from_url(location()) as client:
        client.ping()
        value.change()
        assert not value.is_current()
        if way == "lock":
            with client.lock(name, timeout=60):
                assert value.is_current()
        elif way == "pipeline":
            client.pipeline().setnx(name, 1).expire(name, 1).execute()
            assert value.is_current()
        else:
            assert asyncio.run(read_under_async_lock())


def test_mark_precedes_the_projects_own_receivers(value):
    for signal in (request_started, task_prerun):
        assert signal.receivers[0][1] is hand_overs.mark


@pytest.mark.cases(quick="all")
@pytest.mark.parametrize("is_async", [False, True])
async def test_message_to_a_channels_consumer(value, is_async):
    class Sync(SyncConsumer):
        def ask(self, _):
            self.send({"is_current": value.is_current()})

    class Async(AsyncConsumer):
        async def dispatch(self, _):
            await self.send({"is_current": value.is_current()})

    socket = ApplicationCommunicator((Async if is_async else Sync).as_asgi(), {"type": "websocket"})
    for _ in range(2):
        value.change()
        await socket.send_input({"type": "ask"})
        assert await socket.receive_output(60) == {"is_current": True}
    socket.stop()


@pytest.mark.cases(quick="all")
@pytest.mark.parametrize(
    "wrap", [CookieMiddleware, lambda inner: ProtocolTypeRouter({"websocket": inner})]
)
async def test_middleware_of_a_channels_connection(value, wrap):
    async def middleware(*_):
        return value.is_current()

    assert await wrap(middleware)({"type": "websocket", "headers": []}, None, None)


def test_celery_task_and_its_result(value):
    with Celery(set_as_current=False, backend="cache+memory://") as app:

        @app.task(name="read", shared=False)
        def task():
            return value.is_current()

        assert task.apply().get()

        app.backend.mark_as_done("id", None)
        value.change()
        assert app.AsyncResult("id").ready()
        assert value.is_current()


def test_task_of_another_backend(value):
    signals = pytest.importorskip("django.tasks.signals")

    signals.task_started.send_robust(None, task_result=None)

    assert value.is_current()


def test_handler_and_participant(value):
    assert run_attempt(value.is_current)

    value.change()
    assert Context(gid="gid", branch="branch").call(lambda _: value.is_current(), {})


def test_reserved_message(value, name):
    orders = queue(name, using="redis")
    orders.publish("tea")
    value.change()

    (delivery,) = orders.reserve()

    assert value.is_current()
    delivery.ack()


LOCKS = {
    "lock": lambda name: lock(name, using="redis"),
    "semaphore": lambda name: semaphore(name, 2, using="redis"),
    "multilock": lambda name: multilock(name, f"{name}:2", using="redis"),
}


@pytest.mark.cases(quick="all")
@pytest.mark.parametrize("make", LOCKS.values(), ids=LOCKS)
def test_lock(value, name, make):
    async def read_under_lock():
        async with make(name):
            return value.is_current()

    with make(name):
        assert value.is_current()

    value.change()
    assert asyncio.run(read_under_lock())


def test_barrier(value, name):
    barrier(name, 1, using="redis").wait()
    assert value.is_current()

    value.change()
    asyncio.run(barrier(name, 1, using="redis").wait_async())
    assert value.is_current()


def test_election(value, name):
    stop, seen = threading.Event(), []

    def lead(_):
        seen.append(value.is_current())
        stop.set()

    election(name, using="redis").run(lead, stop=stop)

    assert seen == [True]


@pytest.fixture(params=["postgresql", "sqlite"])
def database(request, value):
    """A connection on which the value changes while each statement waits for its locks."""

    def change_first(execute, *arguments):
        value.change()
        return execute(*arguments)

    sqlite = {"default": {}, "file": {"ENGINE": "django.db.backends.sqlite3", "NAME": ":memory:"}}
    chosen = connection if request.param == "postgresql" else ConnectionHandler(sqlite)["file"]
    chosen.ensure_connection()
    with chosen.execute_wrapper(change_first):
        yield chosen
    if chosen is not connection:
        chosen.connection.close()


@pytest.mark.cases(quick="all")
def test_statement_with_autocommit_off(value, database):
    database.set_autocommit(False)
    try:
        with database.cursor() as cursor:
            cursor.execute("CREATE TEMPORARY TABLE numbers (n int)")
            assert value.is_current()
            cursor.executemany("INSERT INTO numbers VALUES (%s)", [(1,), (2,)])
            assert value.is_current()
    finally:
        database.rollback()
        database.set_autocommit(True)


@pytest.mark.parametrize("database", ["postgresql"], indirect=True)
class TestPostgreSQL:
    def test_row_lock_and_failed_statement(self, value, database):
        Group.objects.create(name="one")
        with transaction.atomic():
            Group.objects.select_for_update().get()
            assert value.is_current()

            with pytest.raises(IntegrityError):
                Group.objects.create(name="one")
            assert value.is_current()

    def test_each_fetch_of_a_server_side_cursor(self, value, database):
        Group.objects.bulk_create([Group(name="one"), Group(name="two")])
        with transaction.atomic():
            for _ in Group.objects.select_for_update().iterator(chunk_size=1):
                assert value.is_current()
                value.change()

    def test_only_an_advisory_lock_counts_outside_a_transaction(self, value, database):
        with database.cursor() as cursor:
            cursor.execute("SELECT 1")
            assert not value.is_current()

            cursor.execute("SELECT pg_advisory_lock(4711)")
            assert value.is_current()
            cursor.execute("SELECT pg_advisory_unlock(4711)")


@pytest.mark.cases(quick="all")
@pytest.mark.parametrize(
    ("backend", "has_hooks"),
    [("django_redis.cache.RedisCache", False), ("coordination.caches.WriteNotifyCache", True)],
)
def test_hooks_are_installed_at_start_up_only_for_a_concord_cache(backend, has_hooks):
    program = f"""
import django
from django.conf import settings
from django.core.signals import request_started
caches = {{"default": {{"BACKEND": {backend!r}}}}}
settings.configure(INSTALLED_APPS=["coordination"], CACHES=caches)
django.setup()
from coordination.runtime import hand_overs
before = hand_overs.latest
request_started.send(None)
assert (hand_overs.latest is not before) is {has_hooks}
"""
    subprocess.run([sys.executable, "-c", program], check=True)
