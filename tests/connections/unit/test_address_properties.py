"""Every store address and option is accepted or clearly refused, and no error shows a password."""

import pytest
from hypothesis import given
from hypothesis import strategies as st

from coordination.connections.rabbitmq.address import address_of
from coordination.connections.rabbitmq.store import RabbitMQStore
from coordination.connections.redis import address as redis_address
from coordination.connections.redis.opener import RedisOpener
from coordination.connections.redis.store import RedisStore
from coordination.connections.zookeeper.security import node_acl
from coordination.connections.zookeeper.store import ZooKeeperStore
from coordination.exceptions import InvalidArgument, StoreUnavailable
from coordination.health.checks import check_server_settings
from coordination.kernel import urls
from coordination.kernel.settings.stores import STORE_OPTIONS, parse_stores
from coordination.kernel.settings.validators import SettingsError
from tests.support.properties import json_values, seeded, texts

SECRET = "hunter2"
CLIENTS = {"redis": RedisStore, "rabbitmq": RabbitMQStore, "zookeeper": ZooKeeperStore}
SCHEMES = {
    "redis": ("redis://", "rediss://", "unix://", "redis+sentinel://", "valkeys+sentinel://"),
    "rabbitmq": ("amqp://", "amqps://", "pyamqp://"),
    "zookeeper": ("", "", "zk://"),
}
PUNCTUATION = (*"@:/?#[]%&=,; '\"\n\0", "%40", "1", "℀", "\udc80")
TLS_OPTIONS = (
    "ssl_ca_certs",
    "ssl_ca_data",
    "ssl_ca_path",
    "ssl_cert_reqs",
    "ssl_certfile",
    "ssl_check_hostname",
    "ssl_ciphers",
    "ssl_exclude_verify_flags",
    "ssl_include_verify_flags",
    "ssl_keyfile",
    "ssl_min_version",
    "ssl_password",
)
PARAMETERS = (
    *TLS_OPTIONS,
    "db",
    "ssl",
    "max_connections",
    "socket_timeout",
    "host",
    "port",
    "path",
    "sentinel_ssl",
    "sentinel_db",
    "client_name",
    "cacertfile",
    "keyfile",
    "verify",
    "heartbeat",
    "connect_timeout",
    "connection_timeout",
    "channel_max",
    "auth_mechanism",
    "unknown",
)
VALUES = texts(
    "1", "-1", "true", "none", "1e999", "9" * 400, "9" * 306, "²", "%00", ".", max_size=2
)
NOISE = texts(*PUNCTUATION, max_size=3)
HOSTS = st.sampled_from(["host", "host:1", "[::1]:1", "a:1,b:2", "", "host:99999", "a..b"]) | NOISE
PATHS = st.sampled_from(["", "/", "/1", "/orders/1", "/run/redis.sock"]) | NOISE.map("/{}".format)
QUERIES = st.lists(st.tuples(st.sampled_from(PARAMETERS), VALUES).map("=".join), max_size=2)


@st.composite
def locations(draw, backend):
    """Draw an address whose password holds SECRET between characters that are not escaped."""
    password = f"{draw(NOISE)}{SECRET}{draw(NOISE)}"
    login = draw(st.sampled_from(["", f"user:{password}@", f":{password}@", f"user:{SECRET}@"]))
    query = "&".join(draw(QUERIES))
    scheme = draw(st.sampled_from(SCHEMES[backend]))
    return f"{scheme}{login}{draw(HOSTS)}{draw(PATHS)}{'?' if query else ''}{query}"


def shown(store):
    """Build a store's client without connecting, and return its error or what it shows in logs."""
    try:
        settings = parse_stores({"main": store}, "STORES", None)["main"]
        client = CLIENTS[settings.backend]("main", settings.location, options=settings.options)
    except (SettingsError, InvalidArgument) as error:
        assert "'main'" in str(error)  # noqa: PT017
        return str(error)
    if settings.backend == "redis":
        redis_address.identity_of(settings.location)
        redis_address.tls_files_of(settings.location)
    elif settings.backend == "zookeeper":
        node_acl(client.security)
    return f"{settings!r} {client!r} {client.address}"


@pytest.mark.cases(quick=0, ci=1)
@pytest.mark.parametrize("backend", CLIENTS)
@seeded()
@given(data=st.data())
def test_location_is_accepted_or_refused_without_its_password(backend, data):
    location = data.draw(locations(backend))

    assert SECRET not in shown({"BACKEND": backend, "LOCATION": location}).lower()
    assert SECRET not in urls.redact(location)


@pytest.mark.cases(quick=0, ci=1)
@pytest.mark.parametrize("backend", CLIENTS)
@seeded(100)
@given(data=st.data())
def test_options_are_accepted_or_refused_without_the_password(backend, data):
    values = json_values(texts("sasl", "world:anyone", "digest:a:", "true", "5", max_size=2))
    options = data.draw(
        st.dictionaries(st.sampled_from(STORE_OPTIONS[backend]), values, max_size=3)
    )
    password = data.draw(NOISE) + SECRET
    options["PASSWORD"] = data.draw(st.sampled_from([password, [password], SECRET.encode()]))
    location = f"{SCHEMES[backend][0]}host:1"

    store = {"BACKEND": backend, "LOCATION": location, "OPTIONS": {"USERNAME": "user"} | options}

    assert SECRET not in shown(store)


@seeded(100)
@given(hosts=json_values(texts("host", ":1", "[::1]", *PUNCTUATION, max_size=4)))
def test_zookeeper_hosts_of_any_shape_are_accepted_or_refused(hosts):
    shown({"BACKEND": "zookeeper", "LOCATION": hosts})


@pytest.mark.cases(quick=0)
@seeded(100)
@given(password=st.text(st.sampled_from("@:/?#[]%&=,; a4ä"), min_size=1) | st.text(min_size=1))
def test_password_in_the_options_reaches_the_client_unchanged(password):
    def location(url):
        store = {"LOCATION": url, "OPTIONS": {"PASSWORD": password}}
        return parse_stores({"main": store}, "STORES", None)["main"].location

    primary = redis_address.parse_sentinel_url(location("redis+sentinel://a,b/orders/1")).location

    assert RedisOpener.of_url(location("rediss://host/1")).arguments["password"] == password
    assert RedisOpener.of_url(primary).arguments["password"] == password
    assert address_of(location("amqps://host")).password == password


@pytest.mark.parametrize(
    ("backend", "location", "message"),
    [
        ("rabbitmq", f"amqp://host?connect_timeout={'9' * 306}", "'connect_timeout' must be"),
        ("zookeeper", f"user:@{SECRET}/@host", "must be host:port"),
        ("zookeeper", f"user:1/{SECRET}@host", "user:1/…"),
        ("zookeeper", "a..b:2181", "must be host:port"),
    ],
    ids=["timeout overflows", "password as host", "password as root", "empty label"],
)
def test_unusual_location(backend, location, message):
    text = shown({"BACKEND": backend, "LOCATION": location})

    assert message in text
    assert SECRET not in text


def test_redis_host_that_cannot_be_encoded_is_unavailable():
    with pytest.raises(StoreUnavailable, match="idna"):
        RedisStore("main", "redis://a..b/1").call("PING")


def test_login_in_a_zookeeper_location_is_an_error(settings):
    store = {"BACKEND": "zookeeper", "LOCATION": f"user:{SECRET}@host:2181/shop"}
    settings.COORDINATION = {"STORES": {"main": store}, "DEFAULT": "main"}

    (error,) = check_server_settings(None)

    assert error.id == "concord.E150"
    assert SECRET not in str(error)


@pytest.mark.parametrize(
    ("options", "message"),
    [
        ({"USERNAME": "orders", "PASSWORD": ""}, "needs both"),
        ({"AUTH": "sasl"}, "needs both"),
        ({"USERNAME": "a:b", "PASSWORD": SECRET}, "must not contain ':'"),
        ({"USERNAME": "a", "PASSWORD": SECRET, "AUTH": "kerberos"}, "Unknown login"),
        ({"ACL": [f"digest:orders:{SECRET}"]}, "list of identities"),
        ({"KEY": "client.key"}, "needs 'CERTIFICATE'"),
        ({"TLS": False, "CA": "ca.pem"}, "'TLS' is off"),
    ],
)
def test_incomplete_zookeeper_options_are_refused(options, message):
    error = shown({"BACKEND": "zookeeper", "LOCATION": "host:1", "OPTIONS": options})

    assert message in error
    assert SECRET not in error
