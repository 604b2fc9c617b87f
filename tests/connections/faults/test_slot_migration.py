"""No script runs while its slot migrates, because Redis could stop it halfway."""

from contextlib import closing, contextmanager
from importlib.resources import files
from uuid import uuid4

import pytest

from coordination.connections.redis.store import RedisStore
from coordination.exceptions import OutcomeUnknown, StoreUnavailable

pytestmark = pytest.mark.cases(oldest="all", newest="all", valkey=1)


SETTLE = files("coordination").joinpath("queues/stores/rabbitmq/lua/settle.lua").read_text()
REWRITE = "redis.call('DEL', KEYS[1]) redis.call('SET', KEYS[1], 'new') return #KEYS"
READ_UNDECLARED = "return redis.call('GET', KEYS[1] .. ':other')"


@pytest.fixture
def key():
    return f"concord:{{{uuid4().hex}}}:key"


@pytest.fixture(params=[{}, {"store_prefix": "shop"}], ids=["plain", "prefix"])
def connect(request, redis_cluster, key):
    """Return a function that creates a store on the server that holds `key`."""
    options = request.param | {"deadline_ms": 20_000}
    url = redis_cluster.server_of(key).url
    return lambda: closing(RedisStore("redis", url, options=options))


@contextmanager
def migrating(cluster, key):
    source = cluster.server_of(key)
    target = next(server for server in cluster.servers if server is not source)
    cluster.start_migration(key, target)
    try:
        yield
    finally:
        cluster.migrate_keys(key, source, target)
        cluster.finish_migration(key, source, target)


def assert_waits(script, keys, arguments=()):
    # On a busy machine, the deadline can pass while a retry is in flight.
    with pytest.raises((StoreUnavailable, OutcomeUnknown)) as raised:
        script(keys, arguments, deadline_ms=100)
    assert "failed midway" not in str(raised.value)


def test_script_that_rewrites_a_key_waits(redis_cluster, connect, key):
    with connect() as store, connect() as unused_store:
        store.call("SET", key, "old")
        script = store.script(REWRITE)
        script.load()
        with migrating(redis_cluster, key):
            assert_waits(script, [key])
            assert_waits(unused_store.script(REWRITE), [key])
            reply = script.begin([key], deadline_ms=20_000).reply(20)
            assert reply.error_code in ("ASK", "TRYAGAIN")
            assert store.call("GET", key) == b"old"

        assert script([key]) == 1
        assert script.many([([key], ())]) == [1]


def test_script_does_not_read_a_half_filled_target(redis_cluster, connect, key):
    with connect() as store:
        store.call("SET", f"{key}:other", "value")
        script = store.script(READ_UNDECLARED)
        with migrating(redis_cluster, key):
            assert_waits(script, [key])

        assert script([key]) == b"value"


def test_ack_of_a_rabbitmq_message_keeps_its_record(redis_cluster, connect, key):
    keys = [f"{key}:delayed", key]
    ack = ["ack-op", 60_000, "id", 1, "reserve-op", "ack", "", 0]
    with connect() as store:
        store.call("ZADD", keys[0], 1, "another")
        store.call("HSET", key, "n", 1, "op", "reserve-op", "open", 1)
        with migrating(redis_cluster, key):
            assert_waits(store.script(SETTLE), keys, ack)

        assert store.script(SETTLE)(keys, ack) == [1]
