"""A Redis store takes its server and credentials from an alias in CACHES."""

import asyncio

import pytest
import redis
from django.core.cache import caches
from django.core.checks import run_checks

from coordination import counter, lock, registry
from tests.support.connections.own_redis import OwnRedis

PASSWORD = "hunter2 @/?#"


@pytest.fixture
def server(tmp_path):
    server = OwnRedis(tmp_path, "--requirepass", PASSWORD)
    yield server
    server.kill()


def configure(settings, location, store, **options):
    entry = {"BACKEND": "django_redis.cache.RedisCache", "LOCATION": location, "OPTIONS": options}
    settings.CACHES = {"default": entry}
    settings.COORDINATION = {
        "NODE": "test",
        "STORES": {"redis": {"BACKEND": "redis", **store}},
        "DEFAULT": "redis",
    }


def errors():
    return [each for each in run_checks(tags=["concord"], databases=[]) if each.is_serious()]


def test_store_in_its_own_database_survives_clearing_the_cache(settings, server):
    store = {"USING": "default", "OPTIONS": {"DB": 5}}
    configure(settings, server.url, store, PASSWORD=PASSWORD, SOCKET_TIMEOUT=0.9)
    counter("stock").add(41)

    with lock("order") as grant:
        caches["default"].clear()
        assert [holder.token for holder in lock("order").info().holders] == [grant.token]

    assert counter("stock").get() == 41
    assert registry.redis_store("redis").deadline_ms == 2_000
    assert errors() == []
    caches["default"].client.get_client().connection_pool.disconnect()


def test_credential_provider_of_the_cache_logs_in_every_connection(settings, server):
    pool = {"credential_provider": redis.UsernamePasswordCredentialProvider(password=PASSWORD)}
    configure(settings, server.url, {"USING": "default"}, CONNECTION_POOL_KWARGS=pool)

    async def ping():
        connection = registry.aconnection("redis")
        try:
            return await connection.call("PING")
        finally:
            await connection.aclose()

    assert registry.redis_store("redis").call("PING") == asyncio.run(ping()) == b"PONG"


def test_e009_store_without_a_database_of_its_own_would_be_flushed(settings):
    configure(settings, "redis://host", {"USING": "default"}, CONNECTION_POOL_KWARGS={"db": 3})

    (error,) = errors()

    assert error.id == "concord.E009"
    assert "'DB'" in error.hint


def test_e150_is_registered(settings):
    configure(settings, "redis://host", {"BACKEND": "zookeeper", "LOCATION": "host:port"})

    assert [error.id for error in errors()] == ["concord.E150"]


def test_store_follows_an_override_of_caches(settings):
    configure(settings, "redis://one/1", {"USING": "default"})
    assert registry.redis_store("redis").address == "redis://one/1"

    settings.CACHES = {"default": settings.CACHES["default"] | {"LOCATION": "redis://two/1"}}

    assert registry.redis_store("redis").address == "redis://two/1"


@pytest.mark.parametrize(
    ("store", "named"),
    [
        ({"USING": "defualt"}, "Did you mean 'default'"),
        ({"USING": "default", "LOCATION": "redis://host/2"}, "both 'USING' and 'LOCATION'"),
        ({"USING": "default", "OPTIONS": {"DB": "two"}}, "['DB'] must be the number"),
        ({"USING": "default"}, "CACHES['default']['LOCATION'] must be a URL that begins with"),
    ],
)
def test_unusable_store_is_reported_by_name(settings, store, named):
    configure(settings, "unique-snowflake", store)

    (error,) = errors()

    assert error.id == "concord.E001"
    assert named in error.msg
