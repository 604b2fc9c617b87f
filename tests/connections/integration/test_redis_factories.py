"""A site's own factory, pool, connection class and credential provider open its connections."""

import socket
import threading
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing

import pytest
import redis
from django.core.cache import caches
from django.core.cache.backends.dummy import DummyCache
from django.core.checks import run_checks
from django_redis.pool import ConnectionFactory

from coordination import conf, counter, lock, queue, registry
from coordination.connections.redis.store import RedisStore
from coordination.exceptions import CoordinationError, StoreUnavailable
from tests.support.connections import site_classes
from tests.support.deadlines import GENEROUS_S, times_out
from tests.support.waiting import until

pytestmark = pytest.mark.cases(oldest="all")

SITE = site_classes.__name__
SECRET = "hunter2"


@pytest.fixture
def calls():
    site_classes.calls.clear()
    return site_classes.calls


@pytest.fixture
def configure(settings):
    """Return a function that sets up a django-redis cache, a store on it, and a Concord cache."""

    def configure(url, *, database=2, **options):
        theirs = {"BACKEND": "django_redis.cache.RedisCache", "LOCATION": url, "OPTIONS": options}
        own = {"CONNECT": GENEROUS_S, "DEADLINE": GENEROUS_S}
        ours = {"BACKEND": "coordination.caches.WriteNotifyCache", "OPTIONS": options | own}
        settings.CACHES = {"default": theirs, "rates": theirs | ours}
        store = {"BACKEND": "redis", "USING": "default", "OPTIONS": {"DB": database, **own}}
        settings.COORDINATION = {"NODE": "test", "STORES": {"redis": store}, "DEFAULT": "redis"}

    yield configure
    caches["default"] = DummyCache("", {})  # django-redis 5 would run the factory to close it.


def use_each_primitive(number=1):
    with lock("ledger"):
        assert counter("visits").add() == number
    queue("mails").publish(number)
    (delivery,) = queue("mails").reserve(batch=1)
    delivery.ack()
    caches["rates"].set("eur", number)
    assert (delivery.body, caches["rates"].get("eur")) == (number, number)


def require_login(server, password):
    """Replace the only account's password, and end its connections. Return a client."""
    server.execute_command("ACL", "SETUSER", "admin", "on", ">admin", "~*", "&*", "+@all")
    rules = ("on", "resetpass", f">{password}", "~*", "&*", "+@all")
    server.execute_command("ACL", "SETUSER", "shop", *rules)
    server.execute_command("AUTH", "admin", "admin")
    server.execute_command("ACL", "SETUSER", "default", "off")
    server.execute_command("CLIENT", "KILL", "USER", "shop")


@pytest.fixture
def admin(own_redis):
    with redis.Redis.from_url(own_redis.url, single_connection_client=True) as client:
        yield client


def test_each_primitive_connects_through_the_sites_classes(configure, own_redis, admin, calls):
    require_login(admin, SECRET)
    configure(
        own_redis.url,
        CONNECTION_FACTORY=f"{SITE}.Factory",
        CONNECTION_POOL_CLASS=f"{SITE}.Pool",
        CONNECTION_POOL_KWARGS={"connection_class": site_classes.Connection},
        SHOP_LOGIN={"username": "shop", "password": SECRET},
    )
    conf.current()
    assert calls == []

    use_each_primitive()

    opened = [client for client in admin.client_list() if client["user"] == "shop"]
    assert {client["db"] for client in opened} == {"0", "2"}
    assert min(calls.count("get_connection"), calls.count("connect")) >= len(opened)
    registry.redis_store("redis").close()
    assert "release" in calls


def test_each_primitive_outlasts_a_change_of_the_password(configure, own_redis, admin, monkeypatch):
    require_login(admin, "first")
    provider = {"credential_provider": site_classes.Passwords()}
    configure(own_redis.url, CONNECTION_POOL_KWARGS=provider)
    use_each_primitive()

    with lock("import") as held:
        monkeypatch.setattr(site_classes.Passwords, "current", "second")
        require_login(admin, "second")
        use_each_primitive(2)
        held.renew()


def test_sites_classes_work_with_tls(configure, tls_url, calls):
    pool = {"connection_class": site_classes.TLSConnection}
    configure(tls_url, CONNECTION_FACTORY=f"{SITE}.Factory", CONNECTION_POOL_KWARGS=pool)

    use_each_primitive()

    assert {"factory", "connect"} <= set(calls)


def test_sites_factory_follows_a_failover(configure, location, own_redis, replica, calls):
    sentinels = [each.split(":") for each in location.split("/")[2].split(",")]
    sentinels = [(host, int(port)) for host, port in sentinels]
    configure("redis://orders/1", CONNECTION_FACTORY=f"{SITE}.SentinelFactory", SENTINELS=sentinels)
    use_each_primitive()

    own_redis.kill()

    store = registry.redis_store("redis")
    port = until(lambda: store.call("CONFIG", "GET", "port")[1], retry_on=CoordinationError)
    assert (int(port), "factory" in calls) == (replica.port, True)


@pytest.mark.parametrize("factory", ["Factory", "ClusterFactory"])
def test_sites_factory_reaches_every_server_of_a_cluster(configure, redis_cluster, factory, calls):
    configure(redis_cluster.url, database=0, CONNECTION_FACTORY=f"{SITE}.{factory}")

    replies = registry.redis_store("redis").call_all("CLUSTER", "MYID")

    assert (len(set(replies.values())), calls) == (3, ["factory"])


def test_factory_of_the_settings_applies_to_entries_of_django_redis(
    configure, settings, own_redis, calls
):
    settings.DJANGO_REDIS_CONNECTION_FACTORY = f"{SITE}.Factory"
    configure(own_redis.url)

    caches["rates"].set("eur", 1)
    assert calls == []
    counter("visits").add()
    assert calls == ["factory"]


def test_pool_of_the_sites_cache_is_left_alone(configure, own_redis):
    configure(own_redis.url, CONNECTION_POOL_KWARGS={"socket_timeout": 7})
    counter("visits").add()
    assert own_redis.url not in ConnectionFactory._pools

    caches["default"].set("key", 1)

    with own_redis.client() as client:
        assert client.keys() == [":1:key"]
    ConnectionFactory._pools.pop(own_redis.url).disconnect()


def test_more_calls_than_the_pool_allows_connect_at_once(configure, own_redis):
    pool = {"max_connections": 1, "timeout": 0}
    configure(own_redis.url, CONNECTION_POOL_CLASS=f"{SITE}.Pool", CONNECTION_POOL_KWARGS=pool)
    store = registry.redis_store("redis")

    with ThreadPoolExecutor(8) as threads:
        waiting = [threads.submit(store.call, "BLPOP", "list", 20) for _ in range(8)]
        until(lambda: b"blocked_clients:8" in store.call("INFO", "clients"))
        store.call("RPUSH", "list", *range(8))

    assert len({each.result()[1] for each in waiting}) == 8


def test_protocol_3_is_used(own_redis):
    with closing(RedisStore("redis", own_redis.url, options={"protocol": 3})) as store:
        reply = store.call("HELLO")

    assert reply[reply.index(b"proto") + 1] == 3


@pytest.mark.parametrize(
    ("scheme", "options", "named"),
    [
        ("redis", {"CONNECTION_FACTORY": f"{SITE}.BrokenFactory"}, "'CONNECTION_FACTORY'"),
        ("redis", {"CONNECTION_FACTORY": "shop.Missing"}, "'CONNECTION_FACTORY'"),
        ("redis", {"CONNECTION_POOL_CLASS": "shop.Missing"}, "'CONNECTION_POOL_CLASS'"),
        ("redis", {"REDIS_CLIENT_CLASS": f"{SITE}.TracingClient"}, "execute_command()"),
        (
            "redis",
            {"CONNECTION_POOL_KWARGS": {"connection_class": site_classes.TracingConnection}},
            "send_packed_command()",
        ),
        (
            "rediss",
            {"CONNECTION_POOL_KWARGS": {"connection_class": site_classes.Connection}},
            "would connect without it",
        ),
        (
            "redis",
            {
                "CONNECTION_FACTORY": "django_redis.pool.SentinelConnectionFactory",
                "CONNECTION_POOL_CLASS": f"{SITE}.MappingSentinelPool",
                "SENTINELS": [("127.0.0.1", 1)],
            },
            "get_master_address()",
        ),
    ],
)
def test_what_cannot_work_stops_the_start(configure, scheme, options, named):
    configure(f"{scheme}://:{SECRET}@127.0.0.1:1/1", **options)

    found = {each.id: each.msg for each in run_checks()}

    for message in found["concord.E018"], found["concord.E050"]:
        assert named in message
        assert SECRET not in message


def test_server_that_is_down_does_not_stop_the_start(configure):
    configure("redis://127.0.0.1:1/0", CONNECTION_FACTORY=f"{SITE}.ClusterFactory")

    assert not {"concord.E018", "concord.E050"} & {each.id for each in run_checks()}
    with pytest.raises(StoreUnavailable, match="'CONNECTION_FACTORY' raised"):
        counter("visits").add()


def test_error_of_a_connection_class_is_an_outage_without_its_text(configure):
    pool = {"connection_class": site_classes.FailingConnection}
    configure(f"redis://:{SECRET}@127.0.0.1:1/1", CONNECTION_POOL_KWARGS=pool)

    with pytest.raises(StoreUnavailable, match="class raised RuntimeError") as caught:
        registry.redis_store("redis").call("PING")

    assert SECRET not in str(caught.getrepr(style="native"))


@pytest.mark.alone
def test_login_whose_reply_trickles_in_keeps_the_deadline():
    stop = threading.Event()
    with socket.create_server(("127.0.0.1", 0)) as listener:

        def trickle():
            with listener.accept()[0] as client:
                client.sendall(b"+")
                while not stop.wait(0.05):
                    client.send(b"x")

        thread = threading.Thread(target=trickle)
        thread.start()
        store = RedisStore("redis", f"redis://:{SECRET}@127.0.0.1:{listener.getsockname()[1]}/0")

        with times_out(StoreUnavailable, after_s=0.4):
            try:
                store.call("GET", "x", deadline_ms=400)
            finally:
                stop.set()
        thread.join()
