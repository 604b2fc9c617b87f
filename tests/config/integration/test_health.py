"""/readyz names each failing server within its timeout."""

import os
import signal
import socket
from collections.abc import Iterator
from contextlib import closing

import pytest
from celery import Celery
from django.conf import settings
from django.db import connection
from django.test import AsyncClient, Client

from config import health
from config.servers import Servers
from config.servers.ports import free_port
from coordination.health.probes.broker_check import BrokerConnection
from tests.support.deadlines import within

pytestmark = pytest.mark.django_db(databases=["default", "bank_a", "bank_b"], transaction=True)


@pytest.fixture(autouse=True)
def fresh_answers(monkeypatch: pytest.MonkeyPatch) -> Iterator[None]:
    monkeypatch.setattr(health, "CACHE_S", -1.0)
    return


@pytest.fixture
def frozen_redis(servers: Servers) -> Iterator[None]:
    pid = servers.pid("redis")
    os.kill(pid, signal.SIGSTOP)
    yield
    os.kill(pid, signal.SIGCONT)


async def ready() -> tuple[int, dict[str, str]]:
    response = await AsyncClient().get("/readyz")
    return response.status_code, response.json()["problems"]


def test_livez_needs_no_server(monkeypatch: pytest.MonkeyPatch) -> None:
    assert Client().get("/livez").status_code == 200


async def test_readyz_is_200_when_all_is_there() -> None:
    assert await ready() == (200, {})


@pytest.mark.alone
async def test_readyz_answers_in_time_while_a_server_is_frozen(frozen_redis: None) -> None:
    client = AsyncClient()
    await client.get("/readyz")  # loads the middleware, the URLs and the migrations
    with within(health.PROBE_TIMEOUT_S, slack_s=1):
        response = await client.get("/readyz")
    assert (response.status_code, set(response.json()["problems"])) == (503, {"redis"})


async def test_readyz_names_each_database_that_is_down(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setitem(settings.DATABASES["bank_b"], "PORT", str(free_port()))
    assert await ready() == (503, {"bank_b": "StoreUnavailable"})


def test_readyz_notices_that_new_connections_fail():
    allow = f"ALTER DATABASE {settings.DATABASES['bank_b']['NAME']} ALLOW_CONNECTIONS"
    assert Client().get("/readyz").status_code == 200

    with connection.cursor() as cursor:
        cursor.execute(f"{allow} false")
        try:
            response = Client().get("/readyz")
        finally:
            cursor.execute(f"{allow} true")

    assert response.json()["problems"] == {"bank_b": "StoreUnavailable"}


@pytest.mark.parametrize(
    ("command", "status"),
    [(("CONFIG", "SET", "maxmemory", 1), 200), (("ACL", "SETUSER", "default", "-ping"), 503)],
    ids=["full", "denied"],
)
async def test_readyz_accepts_a_full_redis_but_not_a_denial(own_redis, settings, command, status):
    store = {"BACKEND": "redis", "LOCATION": own_redis.url}
    stores = settings.COORDINATION["STORES"] | {"redis": store}
    settings.COORDINATION = settings.COORDINATION | {"STORES": stores}
    with own_redis.client() as client:
        client.execute_command(*command)

    assert (await ready())[0] == status


async def test_readyz_is_200_while_one_of_several_hosts_is_silent(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    """This happens after a failover from a dead machine."""
    database = settings.DATABASES["bank_b"]
    with socket.create_server(("127.0.0.1", 0)) as silent:
        monkeypatch.setitem(database, "PORT", f"{silent.getsockname()[1]},{database['PORT']}")
        monkeypatch.setitem(database, "HOST", "127.0.0.1,127.0.0.1")
        assert await ready() == (200, {})


async def test_readyz_names_a_database_that_is_not_migrated(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setitem(settings.DATABASES["bank_a"], "NAME", "postgres")
    assert await ready() == (503, {"bank_a": "not migrated"})


async def test_readyz_counts_the_migrations_that_are_missing(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    known = health._known_migrations() | {("coordination", "9999_not_yet")}
    monkeypatch.setattr(health, "_known_migrations", lambda: known)
    _, problems = await ready()
    assert problems == dict.fromkeys(settings.DATABASES, "1 migrations not applied")


async def test_readyz_names_the_broker(
    monkeypatch: pytest.MonkeyPatch, settings: object, rabbitmq_url: str
) -> None:
    settings.BROKER = "rabbitmq"
    monkeypatch.delenv("CELERY_BROKER_URL", raising=False)

    async def ready_with(url):
        with closing(
            BrokerConnection(Celery(broker=url, set_as_current=False, fixups=[]))
        ) as broker:
            monkeypatch.setattr(health, "_broker", lambda: broker)
            return await ready()

    monkeypatch.setattr(health, "PROBE_TIMEOUT_S", 30)
    assert await ready_with(rabbitmq_url) == (200, {})
    closed_port = f"amqp://127.0.0.1:{free_port()}//"
    assert await ready_with(closed_port) == (503, {"rabbitmq": "StoreUnavailable"})


def test_problem_does_not_reveal_addresses(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setitem(settings.DATABASES["bank_b"], "PORT", str(free_port()))
    text = Client().get("/readyz").content.decode()
    assert "127.0.0.1" not in text
    assert connection.settings_dict["USER"] not in text
