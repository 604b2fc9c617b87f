"""A ZooKeeper store logs in, keeps its nodes private, and verifies the server over TLS."""

import json
import logging
import re
import secrets
import socket
import ssl
import sys
from contextlib import closing, contextmanager

import pytest
from django.core.management import CommandError, call_command
from kazoo.client import KazooClient
from kazoo.exceptions import NoAuthError, NotEmptyError
from kazoo.security import OPEN_ACL_UNSAFE, make_digest_acl_credential

from config.servers.ports import free_port
from coordination import counter, lock, registry
from coordination.connections.zookeeper.existing_nodes import apply_acl
from coordination.connections.zookeeper.requests import Exists
from coordination.connections.zookeeper.security import ZooKeeperConnector
from coordination.connections.zookeeper.store import ZooKeeperStore
from coordination.consensus.core.types import Register
from coordination.consensus.stores.zookeeper.store import ZooKeeperRegisters
from coordination.exceptions import StoreUnavailable
from coordination.health.checks import check_store_clients, check_store_files
from coordination.health.doctor import zookeeper_rabbitmq
from coordination.kernel.settings.zookeeper import ZooKeeperSecurity
from coordination.membership import Membership
from tests.support.connections.certificates import MISTAKES
from tests.support.connections.own_zookeeper import OwnZooKeeper
from tests.support.locks.zookeeper_store import close_for_good
from tests.support.waiting import until

PASSWORD = "hunter2:ä"
DIGEST = {"USERNAME": "orders", "PASSWORD": PASSWORD}
SASL = {"USERNAME": "orders", "PASSWORD": "hunter2", "AUTH": "sasl"}
JAAS = """Server {
    org.apache.zookeeper.server.auth.DigestLoginModule required user_orders="hunter2";
};"""
SASL_PROVIDER = "authProvider.1=org.apache.zookeeper.server.auth.SASLAuthenticationProvider"


@contextmanager
def running(folder, *lines):
    (folder / "jaas.conf").write_text(JAAS)
    jaas = f"-Djava.security.auth.login.config={folder / 'jaas.conf'}"
    server = OwnZooKeeper(folder, peers=(SASL_PROVIDER, *lines), java_options=(jaas,))

    def serves():
        assert server.process.poll() is None, (server.folder / "log").read_text()[-3000:]
        return bool(server.mode())

    server.launch()
    try:
        until(serves, "ZooKeeper serves", within_s=90)
        yield server
    finally:
        server.kill()


@pytest.fixture(scope="module")
def tls_port():
    return free_port()


@pytest.fixture(scope="module")
def server(zookeeper_installed, tmp_path_factory, certificates, tls_port):
    """Start a server with a plain port, and a TLS port that requires a client certificate."""
    folder = tmp_path_factory.mktemp("secure")
    keys = folder / "server.pem"
    keys.write_text(certificates.server_key.read_text() + certificates.server.read_text())
    with running(
        folder,
        "serverCnxnFactory=org.apache.zookeeper.server.NettyServerCnxnFactory",
        f"secureClientPort={tls_port}",
        "secureClientPortAddress=127.0.0.1",
        f"ssl.keyStore.location={keys}",
        f"ssl.trustStore.location={certificates.ca}",
    ) as server:
        yield server


@pytest.fixture
def root():
    return f"/{secrets.token_hex(4)}/shop"


@pytest.fixture
def use(settings, root):
    """Return a function that makes a ZooKeeper store the only store, and returns its client."""
    stores = []

    def use(hosts, **options):
        options = {"DEADLINE": 30, "CONNECT": 30, "SESSION": 10} | options
        store = {"BACKEND": "zookeeper", "LOCATION": hosts + root, "OPTIONS": options}
        settings.COORDINATION = {
            "NODE": "test",
            "STORES": {"zookeeper": store},
            "DEFAULT": "zookeeper",
        }
        stores.append(registry.zookeeper_store("zookeeper"))
        return stores[-1]

    yield use
    for store in stores:
        close_for_good(store)


@pytest.fixture
def other(server):
    """Yield the client of another user."""
    with server.client() as client:
        client.add_auth("digest", "other:word")
        yield client


def tls_options(certificates, mistake=None):
    return dict(zip(("CA", "CERTIFICATE", "KEY"), certificates.client_files(mistake), strict=True))


def tree(client, path):
    return [
        path,
        *(p for name in client.get_children(path) for p in tree(client, f"{path}/{name}")),
    ]


@contextmanager
def every_primitive(store):
    """Create the nodes of each primitive, and keep the ephemeral ones during the block."""
    counter("stock").add()
    ZooKeeperRegisters(store).decide(Register(name="outcome", period=1), "commit")
    members = Membership("pollers", using="zookeeper")
    members.join("web")
    try:
        with lock("order"):
            yield
    finally:
        members.leave()


def assert_private(server, other, root, login):
    """Assert that another user can do nothing with any node from the root's parent down."""
    sasl = {"mechanism": "DIGEST-MD5", "username": "orders", "password": login["PASSWORD"]}
    owner = KazooClient(server.hosts, sasl_options=sasl if "AUTH" in login else None)
    owner.start(30)
    try:
        owner.add_auth("digest", f"orders:{login['PASSWORD']}")
        top, *below = tree(owner, root.rpartition("/")[0])
    finally:
        owner.stop()
        owner.close()
    assert {f"{root}/concord/{name}" for name in ("counters", "registers", "rings")} < set(below)
    for path in (top, *below):
        for attempt in (
            other.get,
            other.get_children,
            lambda path: other.create(f"{path}/new"),
            lambda path: other.set(path, b""),
            lambda path: other.set_acls(path, OPEN_ACL_UNSAFE),
        ):
            with pytest.raises(NoAuthError):
                attempt(path)
        # The right to delete belongs to the parent, and ZooKeeper's own root is open.
        with pytest.raises(NotEmptyError if path == top else NoAuthError):
            other.delete(path)


@pytest.mark.parametrize("login", [DIGEST, SASL], ids=["digest", "sasl"])
def test_every_node_is_private_and_no_log_shows_the_password(
    server, tls_port, certificates, use, other, root, login, caplog
):
    caplog.set_level(logging.DEBUG, logger="coordination")
    store = use(f"127.0.0.1:{tls_port}", **login, **tls_options(certificates))

    with every_primitive(store):
        assert_private(server, other, root, login)

    assert zookeeper_rabbitmq.probe("zookeeper", "zookeeper").answered
    assert "Sending request" in caplog.text
    assert "hunter2" not in f"{caplog.text} {store} {registry.settings_of('zookeeper')}"


def drop_connection(store):
    """Make the client treat its server as unresponsive."""
    store._client._silent_since = store._client._contact_at = -1e9
    store.check_silence()


@pytest.mark.parametrize("login", [DIGEST, SASL], ids=["digest", "sasl"])
def test_silent_server_leads_to_a_new_connection_with_the_same_session_and_login(
    server, tls_port, certificates, use, login
):
    store = use(f"127.0.0.1:{tls_port}", **login, **tls_options(certificates))
    counter("stock").add()
    session, states = store.session, []
    store.listen(states.append)

    drop_connection(store)
    until(lambda: "connected" in states, "it has reconnected")

    assert counter("stock").add() == 2
    assert store.session == session


@pytest.mark.cases(ci=1)
@pytest.mark.parametrize("stalled_step", ["tcp", "tls", "handshake"])
def test_session_outlives_an_attempt_to_connect_to_a_stalled_server(
    server, tls_port, certificates, use, stalled_step
):
    """The server grants a session of 10 seconds, which is less than SESSION and CONNECT."""
    port, tls = (
        (tls_port, tls_options(certificates)) if stalled_step == "tls" else (server.port, {})
    )
    store = use(f"127.0.0.1:{port}", SESSION=60, CONNECT=30, **tls)
    counter("stock").add()
    session, states = store.session, []
    store.listen(states.append)

    with socket.create_server(("127.0.0.1", 0), backlog=0) as stalled, socket.socket() as filler:
        if stalled_step == "tcp":
            filler.connect(stalled.getsockname())  # With a full backlog, Linux ignores new clients.
        store._client.client.randomize_hosts = False
        store._client.client.hosts.insert(0, stalled.getsockname())
        drop_connection(store)
        until(lambda: "connected" in states, "it has reconnected")

    assert store.session == session


@pytest.mark.cases(ci=1)
@pytest.mark.parametrize(
    ("login", "wrong", "message"),
    [
        (DIGEST, DIGEST | {"PASSWORD": "hunter3"}, "NoAuth.*Check USERNAME and PASSWORD"),
        (DIGEST, {}, "NoAuth.*Check USERNAME and PASSWORD"),
        (SASL, SASL | {"PASSWORD": "hunter3"}, "authentication failed"),
    ],
)
def test_wrong_password_is_reported_on_every_call(server, use, login, wrong, message):
    use(server.hosts, **login)
    counter("stock").add()

    use(server.hosts, **wrong)
    for _ in range(3):
        with pytest.raises(StoreUnavailable, match=message) as caught:
            counter("stock").add()
        assert "hunter" not in str(caught.value)


@pytest.mark.cases(ci=2)
@pytest.mark.parametrize(
    ("host", "mistake", "message"),
    [("localhost", None, "wrong host name"), *(("127.0.0.1", *each) for each in MISTAKES.items())],
)
def test_tls_mistake_is_named(server, tls_port, certificates, use, host, mistake, message):
    store = use(f"{host}:{tls_port}", CONNECT=0.05, **tls_options(certificates, mistake))

    def is_named():
        with pytest.raises(StoreUnavailable) as caught:
            store.execute(Exists("/"))
        return re.search(message, str(caught.value))

    until(is_named, f"the error says {message!r}")


def test_reply_that_tls_has_already_decrypted_counts_as_readable(certificates):
    client = KazooClient()  # never started
    ZooKeeperConnector(client, ZooKeeperSecurity(tls=True), lambda: 1)
    serving = ssl.create_default_context(ssl.Purpose.CLIENT_AUTH)
    serving.load_cert_chain(certificates.server, certificates.server_key)
    trusting = ssl.create_default_context(cafile=certificates.ca)
    near, far = socket.socketpair()

    def serve():
        with serving.wrap_socket(far, server_side=True) as connection:
            connection.sendall(b"two replies")
            connection.recv(1)

    thread = client.handler.spawn(serve)
    with trusting.wrap_socket(near, server_hostname="store.test") as connection:
        connection.recv(3)
        assert client.handler.select([connection], [], [], 0)[0] == [connection]
        connection.sendall(b".")
        thread.join()


def test_protect_makes_existing_nodes_private_while_they_are_in_use(server, use, other, root):
    with every_primitive(use(server.hosts, **DIGEST, ACL=["world:anyone"])):
        assert other.get_children(f"{root}/concord/counters")
        security = ZooKeeperSecurity(username="orders", password=PASSWORD)
        options = {"deadline_ms": 30_000, "connect_ms": 30_000, "security": security}
        private = ZooKeeperStore("private", server.hosts + root, options=options)
        with closing(private):
            assert apply_acl(private).skipped == ()

        assert_private(server, other, root, DIGEST)
        assert counter("stock").add() == 2


def test_protect_leaves_shared_ancestors_and_other_applications_alone(
    server, use, other, root, capsys
):
    other.ensure_path(f"{root}/concord/counters")
    other.ensure_path(f"{root}/billing")
    use(server.hosts, **SASL)

    call_command("concord", "protect", "zookeeper")

    output = capsys.readouterr().out
    assert "'zookeeper': 2." in output
    assert f"{root} is unchanged" in output
    call_command("concord", "protect", "zookeeper", "--json")
    report = json.loads(capsys.readouterr().out)
    assert report.pop("skipped")[-1] == root
    assert report == {"store": "zookeeper", "nodes": 2, "open_to_anyone": False}
    assert other.get_acls(root)[0] == other.get_acls(f"{root}/billing")[0] == OPEN_ACL_UNSAFE
    with pytest.raises(NoAuthError):
        other.get(f"{root}/concord/counters")


def test_digest_password_can_be_changed_without_opening_the_nodes(server, use):
    new = DIGEST | {"PASSWORD": "hunter3"}
    use(server.hosts, **DIGEST)
    counter("stock").add()

    use(server.hosts, **DIGEST, ACL=[f"digest:{make_digest_acl_credential('orders', 'hunter3')}"])
    call_command("concord", "protect", "zookeeper")
    use(server.hosts, **new)
    call_command("concord", "protect", "zookeeper")

    assert counter("stock").add() == 2
    use(server.hosts, **DIGEST)
    with pytest.raises(StoreUnavailable, match="NoAuth"):
        counter("stock").add()


@pytest.mark.parametrize(
    ("options", "message"),
    [({}, "no identity"), ({"ACL": ["sasl:billing"]}, "would deny access to this client")],
)
def test_protect_does_not_lock_its_own_client_out(server, use, other, root, options, message):
    other.ensure_path(f"{root}/concord")
    use(server.hosts, **options)

    with pytest.raises(CommandError, match=message):
        call_command("concord", "protect", "zookeeper")

    assert other.get_acls(f"{root}/concord")[0] == OPEN_ACL_UNSAFE


def test_server_that_enforces_sasl_admits_only_the_right_password(
    zookeeper_installed, tmp_path, use
):
    with running(tmp_path, "enforce.auth.enabled=true", "enforce.auth.schemes=sasl") as strict:
        for login, message in (
            ({}, "requires authentication"),
            (SASL | {"PASSWORD": "hunter3"}, "authentication failed"),
        ):
            store = use(strict.hosts, **login)
            with pytest.raises(StoreUnavailable, match=message):
                store.execute(Exists("/"))
        use(strict.hosts, **SASL)
        assert counter("stock").add() == 1


def test_checks_report_a_missing_file_and_a_missing_sasl_package(server, settings, monkeypatch):
    options = SASL | {"CA": "/no/ca.pem"}
    store = {"BACKEND": "zookeeper", "LOCATION": server.hosts, "OPTIONS": options}
    settings.COORDINATION = {"STORES": {"zookeeper": store}, "DEFAULT": "zookeeper"}
    monkeypatch.setitem(sys.modules, "puresasl", None)

    (file,), (package,) = check_store_files(None), check_store_clients(None)

    assert (file.id, package.id) == ("concord.W022", "concord.E019")
    assert "pure-sasl" in package.msg
