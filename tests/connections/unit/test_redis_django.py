"""A django-redis entry of CACHES leads to the server that django-redis itself would use."""

import ssl
from pathlib import Path

import pytest
import redis
from django_redis.pool import ConnectionFactory

from coordination.connections.redis.address import identity_of
from coordination.connections.redis.cache_settings import connection_of
from coordination.connections.redis.opener import RedisOpener
from coordination.connections.redis.store import RedisStore
from coordination.kernel.settings.validators import SettingsError
from coordination.kernel.urls import redact

pytestmark = pytest.mark.cases(oldest="all")

SECRET = "hunter2"


def translate(location, **options):
    return connection_of({"LOCATION": location, "OPTIONS": options}, where="CACHES['x']")


def opener_of(location, **options):
    return translate(location, **options).options["server"].opener()


@pytest.mark.parametrize(
    ("location", "options"),
    [
        ("redis://cache:6380/2", {}),
        ("redis://cache/2", {"USERNAME": "shop", "PASSWORD": "a@b/c?d#e,f %20+"}),
        ("redis://:in%2Furl@cache/2", {"USERNAME": "shop", "PASSWORD": "in options"}),
        ("redis://cache?db=3&password=query", {"PASSWORD": "in options"}),
        ("redis://cache", {"PASSWORD": "a", "CONNECTION_POOL_KWARGS": {"password": "b", "db": 4}}),
        ("redis://cache/1", {"CONNECTION_POOL_KWARGS": {"db": 4, "max_connections": 5}}),
        ("redis://[::1]:6380/1", {"PASSWORD": "a", "REDIS_CLIENT_KWARGS": {"password": "b"}}),
        ("unix:///run/redis.sock?db=2", {"PASSWORD": "a"}),
        ("unix://shop@/run/redis/6379", {"CONNECTION_POOL_KWARGS": {"db": 4}}),
    ],
)
def test_server_and_credentials_match_those_of_django_redis(location, options):
    factory = ConnectionFactory(options)
    theirs = factory.get_connection_pool(factory.make_connection_params(location)).connection_kwargs
    theirs.setdefault("username", options.get("USERNAME", ""))  # django-redis 5.4 ignores it

    ours = opener_of(location, **options).arguments

    for name in ("host", "port", "path", "db", "username", "password"):
        assert (ours.get(name) or None) == (theirs.get(name) or None), name
    store = RedisStore("x", translate(location, **options).location)
    assert store.database == theirs.get("db", 0)


@pytest.mark.parametrize(
    "location",
    ["redis://:a,b@one/1,redis://two/1", ["redis://:a,b@one/1", "redis://two/1"]],
)
def test_first_of_several_locations_is_the_primary(location):
    assert translate(location).location == "redis://one/1"
    assert opener_of(location).arguments["password"] == "a,b"


def test_timeouts_and_objects_become_options():
    provider = redis.UsernamePasswordCredentialProvider("shop", SECRET)
    pool = {"credential_provider": provider, "protocol": 3, "retry_on_timeout": True}

    found = translate(
        "redis://cache", SOCKET_TIMEOUT=5, SOCKET_CONNECT_TIMEOUT=0.25, CONNECTION_POOL_KWARGS=pool
    )

    limits = dict(found.options)
    assert limits.pop("server").opener().arguments["credential_provider"] is provider
    assert limits == {"deadline_ms": 5_000, "connect_ms": 250, "protocol": 3}


@pytest.mark.parametrize(
    ("given", "mode"), [(None, ssl.CERT_NONE), (ssl.CERT_REQUIRED, ssl.CERT_REQUIRED)]
)
def test_tls_arguments_of_the_pool_are_used(given, mode):
    pool = {
        "connection_class": redis.SSLConnection,
        "ssl_cert_reqs": given,
        "ssl_ca_certs": Path("/etc/ca.pem"),
        "ssl_check_hostname": False,
    }

    found = opener_of("redis://cache", CONNECTION_POOL_KWARGS=pool)

    del pool["connection_class"]
    assert found.uses_tls
    assert (pool | {"ssl_cert_reqs": mode}).items() <= found.arguments.items()


def test_newer_tls_options_work_or_are_refused_by_name():
    url = "rediss://cache?ssl_min_version=772&ssl_exclude_verify_flags=VERIFY_X509_STRICT"
    if redis.VERSION < (7,):
        with pytest.raises(ValueError, match="install a redis-py that has it"):
            RedisOpener.of_url(url)
    else:
        arguments = RedisOpener.of_url(url).arguments
        assert arguments["ssl_min_version"] == ssl.TLSVersion.TLSv1_3
        assert arguments["ssl_exclude_verify_flags"] == [ssl.VERIFY_X509_STRICT]


def test_sentinels_have_their_own_credentials_and_tls():
    found = opener_of(
        "rediss://orders/?db=2&is_master=1",
        PASSWORD="primary",
        CONNECTION_POOL_KWARGS={"ssl_cert_reqs": None},
        SENTINELS=[("one", 26379), ("::1", 26380)],
        SENTINEL_KWARGS={"password": "a/b", "socket_timeout": 1},
    )

    assert (found.service, found.uses_tls, found.arguments["db"]) == ("orders", True, 2)
    assert found.arguments["password"] == "primary"
    assert [(each.location, each.arguments["password"]) for each in found.sentinels] == [
        ("redis://one:26379/", "a/b"),
        ("redis://[::1]:26380/", "a/b"),
    ]


def test_host_names_of_sentinels_are_verified_by_default():
    found = opener_of("redis://orders", SENTINELS=["one"], SENTINEL_KWARGS={"ssl": "true"})

    assert found.sentinels[0].arguments["ssl_check_hostname"] is True


@pytest.mark.parametrize(
    "options",
    [
        {"CONNECTION_POOL_KWARGS": {"ssl": True, "ssl_check_hostname": "false"}},
        {"CONNECTION_POOL_KWARGS": {"max_connections": "50", "db": "3", "password": None}},
        {"CONNECTION_POOL_KWARGS": {"timeout": 5, "retry_on_error": "x", "protocol": "3"}},
        {"PARSER_CLASS": "redis.connection.HiredisParser", "SOCKET_TIMEOUT": "5"},
        {"CONNECTION_POOL_CLASS": "redis.sentinel.SentinelConnectionPool", "SENTINELS": ["one"]},
        {"CONNECTION_POOL_CLASS": "redis.BlockingConnectionPool", "SENTINELS": [("one", "1")]},
        {"CONNECTION_FACTORY": "django_redis.pool.SentinelConnectionFactory"},
    ],
)
def test_spellings_that_only_concord_accepts(options):
    assert opener_of("redis://cache?retry_on_error=x", **options).arguments["host"] == "cache"


@pytest.mark.parametrize(
    ("location", "options", "address", "database"),
    [
        ("redis://:a@cache:6380/2?db=3", {}, "redis://cache:6380/2", 3),
        ("valkey://cache", {"CONNECTION_POOL_KWARGS": {"ssl": True, "db": 4}}, "rediss://cache", 4),
        ("redis://orders/1", {"SENTINELS": "a, b:2"}, "redis+sentinel://a,b:2/orders/1", 1),
        ("redis://orders", {"SENTINELS": [("::1", 1)]}, "redis+sentinel://[::1]:1/orders/", 0),
        ("rediss+sentinel://a,b/orders/2", {"PASSWORD": "a"}, "rediss+sentinel://a,b/orders/2", 2),
        ("unix:///run/redis.sock?db=2", {"PASSWORD": "a"}, "unix:///run/redis.sock", 2),
    ],
)
def test_recorded_address_is_that_of_format_9(location, options, address, database):
    found = translate(location, **options).location

    assert (redact(found), identity_of(found)[1]) == (address, database)


@pytest.mark.parametrize("sentinels", [["one:1", "two:2"], "one:1, two:2,"])
def test_sentinels_may_be_strings(sentinels):
    entry = {"LOCATION": "redis://orders/2", "OPTIONS": {"SENTINELS": sentinels}}

    location = connection_of(entry, where="CACHES['x']").location

    assert location.startswith("redis+sentinel://one:1,two:2/orders/2")


def test_options_of_djangos_own_backend_are_pool_arguments():
    entry = {
        "BACKEND": "django.core.cache.backends.redis.RedisCache",
        "LOCATION": "redis://cache",
        "OPTIONS": {"db": "7", "password": "a", "pool_class": "redis.BlockingConnectionPool"},
    }

    found = connection_of(entry, where="CACHES['x']")

    assert found.location == "redis://cache?db=7"
    assert found.options["server"].opener().arguments["password"] == "a"


@pytest.mark.parametrize(
    ("location", "options", "named"),
    [
        (None, {}, "LOCATION"),
        (f"memcached://u:{SECRET}@cache", {}, "memcached://cache"),
        (f"redis://:{SECRET}/x@cache", {"USERNAME": "u"}, "percent-encode"),
        (["redis://a", "redis://b"], {"CLIENT_CLASS": "django_redis.client.ShardClient"}, "Shard"),
        ("redis://a", {"CONNECTION_FACTORY": "shop.Factory"}, "CONNECTION_FACTORY"),
        ("redis://a", {"SOCKET_TIMEOUT": "5s"}, "SOCKET_TIMEOUT"),
        ("redis://a", {"CONNECTION_POOL_KWARGS": [SECRET]}, "CONNECTION_POOL_KWARGS"),
        ("redis://a", {"CONNECTION_POOL_KWARGS": {"pasword": SECRET}}, "Did you mean 'password'"),
        ("redis://a", {"CONNECTION_POOL_KWARGS": {"connection_class": dict}}, "connection_class"),
        ("redis://a", {"CONNECTION_POOL_KWARGS": {"ssl_cert_reqs": None}}, "rediss://"),
        ("redis://a", {"SENTINELS": [("one",)]}, "SENTINELS"),
        ("redis://a", {"SENTINELS": [("one", SECRET)]}, "SENTINELS"),
        ("redis://a", {"SENTINELS": ["one"], "SENTINEL_KWARGS": {"pasword": SECRET}}, "pasword"),
        ("redis://a", {"PARSER_CLASS": "shop.Parser"}, "PARSER_CLASS"),
        ("redis://a", {"CONNECTION_POOL_KWARGS": {"port": [SECRET]}}, "'port'"),
        ("redis://a", {"CONNECTION_POOL_KWARGS": {"command_packer": print}}, "command_packer"),
    ],
)
def test_unsupported_entry_is_rejected_by_name_without_its_password(location, options, named):
    with pytest.raises((SettingsError, ValueError), match=named) as caught:
        opener_of(location, **options)

    assert SECRET not in str(caught.value)


def test_query_is_decoded_once():
    assert RedisOpener.of_url("redis://cache?password=a%2541").arguments["password"] == "a%41"


@pytest.mark.parametrize("name", ["db", "port", "ssl_min_version", "ssl_include_verify_flags"])
def test_option_of_the_wrong_type_is_named_without_its_value(name):
    with pytest.raises(ValueError, match=f"'{name}'") as caught:
        RedisOpener.of_url(f"rediss://cache?{name}={SECRET}")
    assert SECRET not in str(caught.value)
