"""A django-redis entry of CACHES leads to the server that django-redis itself would use."""

import ssl
from pathlib import Path

import pytest
import redis
from django_redis.pool import ConnectionFactory

from coordination.connections.redis.address import parse_sentinel_url
from coordination.connections.redis.cache_settings import connection_of
from coordination.connections.redis.options import parse_options
from coordination.kernel.settings.validators import SettingsError

SECRET = "hunter2"


def translate(location, **options):
    return connection_of({"LOCATION": location, "OPTIONS": options}, where="CACHES['x']")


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

    ours = parse_options(translate(location, **options).location)

    assert ours.socket == {key: theirs[key] for key in ("host", "port", "path") if key in theirs}
    assert ours.database == theirs.get("db", 0)
    assert (ours.username, ours.password) == (theirs["username"], theirs["password"] or "")


@pytest.mark.parametrize(
    "location",
    ["redis://:a,b@one/1,redis://two/1", ["redis://:a,b@one/1", "redis://two/1"]],
)
def test_first_of_several_locations_is_the_primary(location):
    assert translate(location).location == "redis://:a,b@one/1"


def test_timeouts_and_objects_become_options():
    provider = redis.UsernamePasswordCredentialProvider("shop", SECRET)
    pool = {"credential_provider": provider, "protocol": 3, "retry_on_timeout": True}

    found = translate(
        "redis://cache", SOCKET_TIMEOUT=5, SOCKET_CONNECT_TIMEOUT=0.25, CONNECTION_POOL_KWARGS=pool
    )

    assert found.options == {
        "deadline_ms": 5_000,
        "connect_ms": 250,
        "protocol": 3,
        "objects": {"credential_provider": provider},
    }


@pytest.mark.parametrize(
    ("given", "mode"), [(None, ssl.CERT_NONE), (ssl.CERT_REQUIRED, ssl.CERT_REQUIRED)]
)
def test_tls_arguments_of_the_pool_are_used(given, mode):
    pool = {
        "connection_class": redis.SSLConnection,
        "ssl_cert_reqs": given,
        "ssl_ca_certs": Path("/etc/ca.pem"),
        "ssl_check_hostname": False,
        "ssl_min_version": ssl.TLSVersion.TLSv1_3,
        "ssl_exclude_verify_flags": [ssl.VERIFY_X509_STRICT],
    }

    found = parse_options(translate("redis://cache", CONNECTION_POOL_KWARGS=pool).location)

    del pool["connection_class"]
    assert found.scheme == "rediss"
    assert found.socket == pool | {
        "host": "cache",
        "ssl_cert_reqs": mode,
        "ssl_ca_certs": "/etc/ca.pem",
    }


def test_sentinels_have_their_own_credentials_and_tls():
    found = parse_sentinel_url(
        translate(
            "rediss://orders/?db=2&is_master=1",
            PASSWORD="primary",
            CONNECTION_POOL_KWARGS={"ssl_cert_reqs": None},
            SENTINELS=[("one", 26379), ("::1", 26380)],
            SENTINEL_KWARGS={"password": "a/b", "socket_timeout": 1},
        ).location
    )

    assert found.location == "rediss://:primary@orders/?ssl_cert_reqs=none&db=2"
    assert found.sentinels == ("redis://:a%2Fb@one:26379/", "redis://:a%2Fb@[::1]:26380/")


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

    assert connection_of(entry, where="CACHES['x']").location == "redis://:a@cache?db=7"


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
    ],
)
def test_unsupported_entry_is_rejected_by_name_without_its_password(location, options, named):
    with pytest.raises(SettingsError, match=named) as caught:
        translate(location, **options)

    assert str(caught.value).startswith("CACHES['x']")
    assert SECRET not in str(caught.value)


def test_query_is_decoded_once():
    assert parse_options("redis://cache?password=a%2541").password == "a%41"


@pytest.mark.parametrize("name", ["db", "port", "ssl_min_version", "ssl_include_verify_flags"])
def test_option_of_the_wrong_type_is_named_without_its_value(name):
    with pytest.raises(ValueError, match=f"'{name}' must be") as caught:
        parse_options(f"rediss://cache?{name}={SECRET}")
    assert SECRET not in str(caught.value)
