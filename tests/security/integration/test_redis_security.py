"""Redis stores and caches work over TLS with a client certificate and the manual's ACL rule."""

import re
import socket
import subprocess
from contextlib import closing
from pathlib import Path
from urllib.parse import urlencode

import celery
import pytest
import redis

from config.servers import binaries
from config.servers.ports import free_port
from coordination import counter, fenced_value, lock, optimistic, queue, registry, semaphore
from coordination.caches.backends.write_back import WriteBackCache
from coordination.caches.backends.write_migrate import WriteMigrateCache
from coordination.caches.backends.write_notify import WriteNotifyCache
from coordination.connections.redis.sentinel import client as sentinel_client
from coordination.exceptions import InvalidArgument, StoreUnavailable
from coordination.health.doctor import redis as redis_probe
from coordination.membership import Membership
from tests.support.connections.certificates import KEY_PASSWORD, MISTAKES
from tests.support.connections.deployed_project import connect
from tests.support.connections.own_redis import OwnRedis
from tests.support.waiting import until

pytestmark = pytest.mark.cases(valkey=1)

MANUAL = (Path(__file__).parents[3] / "docs/security/connections.md").read_text()
PASSWORD = "hunter2"


def rule(user):
    """Return the ACL rule that the manual gives for a user."""
    line = re.search(rf"^user {user} (on .*)$", MANUAL, re.MULTILINE)[1]
    return line.replace("PASSWORD", PASSWORD).split()


def tls_arguments(certificates, port):
    return (
        "--tls-port",
        str(port),
        "--tls-ca-cert-file",
        str(certificates.ca),
        "--tls-cert-file",
        str(certificates.server),
        "--tls-key-file",
        str(certificates.server_key),
    )


@pytest.fixture(scope="module")
def port():
    return free_port()


@pytest.fixture(scope="module")
def server(tmp_path_factory, certificates, port):
    """Start a server with a TLS port. The tests inspect it through its plain port."""
    server = OwnRedis(tmp_path_factory.mktemp("secure"), *tls_arguments(certificates, port))
    try:
        with server.client() as client:
            client.execute_command("ACL", "SETUSER", "orders", *rule("orders"))
        yield server
    finally:
        server.kill()


@pytest.fixture(scope="module")
def sentinel_port(server, certificates, port):
    """Start a Sentinel that has only a TLS port, and its own account."""
    own_port, configuration = free_port(), server.folder / "sentinel.conf"
    configuration.write_text(
        f"sentinel monitor orders 127.0.0.1 {port} 1\n"
        f"user default off\nuser discovery {' '.join(rule('discovery'))}\n"
        f"user celery {' '.join(rule('discovery'))} +sentinel|masters\n"
    )
    command = [
        str(binaries.redis()),
        configuration,
        "--sentinel",
        "--port",
        "0",
        "--bind",
        "127.0.0.1",
    ]
    command += ["--tls-replication", "yes", *tls_arguments(certificates, own_port)]

    def listens():
        with socket.socket() as probe:
            return probe.connect_ex(("127.0.0.1", own_port)) == 0

    with subprocess.Popen(command, stdout=subprocess.DEVNULL) as process:
        try:
            until(listens, "Sentinel listens")
            yield own_port
        finally:
            process.kill()


@pytest.fixture
def use(server, certificates, port, settings, monkeypatch):
    """Return a function that makes the server the only store, and returns its URL."""
    # The system's CAs are loaded for each connection, which is slow.
    monkeypatch.setenv("SSL_CERT_FILE", "/dev/null")
    monkeypatch.setattr(sentinel_client, "SENTINEL_TIMEOUT_S", 30)

    def use(*, mistake=None, host="127.0.0.1", password=PASSWORD, through=None, **more):
        names = ("ssl_ca_certs", "ssl_certfile", "ssl_keyfile")
        files = zip(names, certificates.client_files(mistake), strict=True)
        query = {name: path for name, path in files if path}
        url = f"rediss://orders:{password}@{host}:{port}/1"
        if through:
            url = f"rediss+sentinel://orders:{password}@{host}:{through}/orders/1"
            query |= {"sentinel_username": "discovery", "sentinel_password": PASSWORD}
        url += f"?{urlencode(query | more)}"
        store = {"LOCATION": url, "OPTIONS": {"CONNECT": 30, "DEADLINE": 30}}
        settings.COORDINATION = {"NODE": "test", "STORES": {"redis": store}, "DEFAULT": "redis"}
        return url

    return use


@pytest.fixture
def denied(server):
    """Return a function that lists what Redis has denied, even where Concord ignored the error."""
    with server.client() as client:
        client.acl_log_reset()
        yield lambda: {entry["object"] for entry in client.acl_log()}


def ping():
    return registry.redis_store("redis").call("PING")


def subscribe():
    store = registry.redis_store("redis")
    with closing(store.subscribe("concord:test")) as subscription:
        store.call("PUBLISH", "concord:test", "PONG")
        return subscription.message(30)


CLIENTS = [ping, subscribe]


@pytest.mark.django_db(transaction=True)
def test_rule_allows_every_primitive(use, denied):
    use()

    with lock("order") as grant, semaphore("printers", 2):
        fenced_value("price").set(5, token=grant.token)
    assert counter("stock").add() == 1
    optimistic.run(lambda attempt: attempt.set(1), "profile")
    queue("emails").publish("hello")
    next(iter(queue("emails").consume(wait=30))).ack()
    members = Membership("pollers", using="redis")
    members.join("web")
    members.leave()
    probe = redis_probe.probe("redis")

    assert denied() == set()
    assert probe.answered
    assert not [message for message in probe.messages if message.is_serious()]


@pytest.mark.parametrize(
    ("backend", "options"),
    [
        (WriteNotifyCache, {}),
        (WriteMigrateCache, {}),
        (WriteBackCache, {"SOURCE": "tests.support.shop.sources.Sink", "DURABILITY": "memory"}),
    ],
)
def test_rule_allows_every_cache(use, denied, backend, options):
    parameters = {
        "KEY_PREFIX": backend.__name__,
        "OPTIONS": options | {"DEADLINE": 30, "CONNECT": 30},
    }
    one, two = backend(use(), parameters), backend(use(client_name="two"), parameters)
    with closing(one.tiers), closing(two.tiers):
        for value in (1, 2):
            one.set("key", value)
            until(lambda value=value: two.get("key") == value, "the other cache sees it")

    # A cache tries these once: the key that django-redis would use, and the server's settings.
    assert denied() <= {f"{backend.__name__}:1:key", "config|get", "config"}


@pytest.mark.parametrize(
    "command",
    [
        "GET celery",
        "PUBLISH celery x",
        "FLUSHDB",
        "KEYS *",
        "SCRIPT FLUSH",
        "ACL USERS",
        "CONFIG GET dir",
        "CLIENT LIST",
        "SWAPDB 0 1",
    ],
)
def test_rule_denies_other_keys_and_administration(use, command):
    use()

    with pytest.raises(StoreUnavailable, match="NOPERM"):
        registry.redis_store("redis").call(*command.split())


@pytest.mark.parametrize("client", CLIENTS)
def test_client_connects_directly_and_through_sentinel(use, sentinel_port, client):
    use(mistake="encrypted key", ssl_password=KEY_PASSWORD)
    assert client() == b"PONG"

    use(through=sentinel_port)
    assert client() == b"PONG"


@pytest.mark.cases(oldest="all")
@pytest.mark.parametrize(
    ("options", "message"),
    [
        ({"password": "hunter3"}, "invalid username-password"),
        ({"host": "localhost"}, "wrong host name"),
        *(({"mistake": mistake}, message) for mistake, message in MISTAKES.items()),
    ],
)
def test_mistake_is_named_without_the_password(use, sentinel_port, options, message):
    for through in (None, sentinel_port):
        use(through=through, **options)
        for client in CLIENTS:
            with pytest.raises(StoreUnavailable, match=message) as caught:
                client()
            assert "hunter" not in str(caught.value)


def test_call_without_a_certificate_or_login_is_known_not_to_be_applied(use, settings):
    url = use(mistake="no client certificate").replace(f"orders:{PASSWORD}@", "")
    settings.COORDINATION = {
        "STORES": {
            "redis": {
                "LOCATION": url.replace("/1?", "/0?"),
                "OPTIONS": {"CONNECT": 30, "DEADLINE": 30},
            }
        },
        "DEFAULT": "redis",
    }

    with pytest.raises(StoreUnavailable, match="client certificate"):
        ping()


def test_tls_options_apply(use, certificates):
    for options in (
        {"host": "localhost", "ssl_check_hostname": "false"},
        {"host": "localhost", "ssl_cert_reqs": "none", "ssl_ca_certs": ""},
        {"ssl_ca_certs": "", "ssl_ca_data": certificates.ca.read_text()},
    ):
        use(**options)
        assert ping() == b"PONG"


@pytest.mark.cases(oldest="all")
def test_newer_tls_options_apply_or_are_refused_by_name(use):
    use(ssl_min_version=772, ssl_exclude_verify_flags="[VERIFY_X509_STRICT]")
    if redis.VERSION < (7,):
        with pytest.raises(InvalidArgument, match=r"'ssl_\w+'.* install a redis-py that has it"):
            ping()
        return
    assert ping() == b"PONG"

    use(ssl_include_verify_flags="VERIFY_CRL_CHECK_LEAF")
    with pytest.raises(StoreUnavailable, match="CRL"):
        ping()


@pytest.mark.cases(ci=1)
@pytest.mark.parametrize("setup", ["standalone", "sentinel", "wrong CA", "wrong host"])
def test_deployed_project_verifies_the_server(use, server, setup, request):
    with server.client() as client:
        client.execute_command("ACL", "SETUSER", "all", "on", ">p@/;#%", "~*", "&*", "+@all")
    url = use(
        password="p%40%2F;%23%25",
        through=request.getfixturevalue("sentinel_port") if setup == "sentinel" else None,
        mistake=setup if setup == "wrong CA" else None,
        host="localhost" if setup == "wrong host" else "127.0.0.1",
    )
    url = url.replace("//orders:", "//all:").replace("=discovery", "=celery")

    outcomes = connect(
        "store cache broker results redis_probe", REDIS_URL=url, RESULT_BACKEND_URL=url
    )

    if setup == "sentinel" and celery.VERSION < (5, 6, 1):
        assert "AUTH" in outcomes.pop("results")  # Celery before 5.6.1 drops the user name
    expected = "certificate" if setup.startswith("wrong") else "works"
    assert all(expected in outcome for outcome in outcomes.values()), outcomes
