"""A RabbitMQ store works with a broker that requires TLS and a client certificate."""

import shutil
import socket
import subprocess
from contextlib import ExitStack
from urllib.parse import urlencode, urlsplit

import pytest

from config.servers.ports import free_port
from config.servers.rabbitmq import RabbitMQ
from config.servers.run_folder import RunFolder
from coordination import queue, registry
from coordination.exceptions import StoreUnavailable
from tests.support.connections.certificates import MISTAKES
from tests.support.connections.deployed_project import connect
from tests.support.waiting import until

pytestmark = [
    pytest.mark.django_db(transaction=True),
    pytest.mark.timeout(240),
    pytest.mark.cases(newest="all"),
]

TLS = """
listeners.ssl.1 = 127.0.0.1:{port}
ssl_options.cacertfile = {folder}/ca.pem
ssl_options.certfile = {folder}/server.pem
ssl_options.keyfile = {folder}/server_key.pem
ssl_options.verify = verify_peer
ssl_options.fail_if_no_peer_cert = true
auth_mechanisms.1 = PLAIN
auth_mechanisms.2 = EXTERNAL
ssl_cert_login_from = common_name
"""


def start(program, stack):
    account = program.account
    process = subprocess.Popen(
        program.arguments,
        cwd=program.folder,
        env=dict(program.environment),
        stdout=stack.enter_context(program.log.open("ab")),
        stderr=subprocess.STDOUT,
        user=None if account is None else account.uid,
        group=None if account is None else account.gid,
    )
    stack.enter_context(process)
    stack.callback(process.kill)


def listens(port):
    with socket.socket() as probe:
        return probe.connect_ex(("127.0.0.1", port)) == 0


@pytest.fixture(scope="module")
def broker(rabbitmq_installed, certificates):
    """Start a broker with a TLS listener, and yield its password and port."""
    run, port = RunFolder(), free_port()
    with ExitStack() as stack:
        stack.callback(run.remove)
        server = RabbitMQ(run)
        epmd, node = server.install()
        for path in (certificates.ca, certificates.server, certificates.server_key):
            shutil.copyfile(path, node.folder / path.name)
        with (node.folder / "rabbitmq.conf").open("a") as configuration:
            configuration.write(TLS.format(port=port, folder=node.folder))
        (node.folder / "enabled_plugins").write_text("[rabbitmq_auth_mechanism_ssl].\n")
        start(epmd, stack)
        # Otherwise the node would start a port mapper of its own, which would outlive the test.
        until(lambda: listens(int(epmd.environment["ERL_EPMD_PORT"])), "epmd listens")
        start(node, stack)
        until(lambda: server.ready() and listens(port), "RabbitMQ serves", within_s=200)
        yield urlsplit(server.environment()["RABBITMQ_URL"]).password, port


@pytest.fixture
def emails(broker, certificates, settings):
    """Return a function that configures the store and returns a queue in it."""
    stores = []

    def emails(*, mistake=None, host="127.0.0.1", password=broker[0], **more):
        names = ("cacertfile", "certfile", "keyfile")
        files = zip(names, certificates.client_files(mistake), strict=True)
        query = urlencode({name: path for name, path in files if path} | more)
        options = {"USERNAME": "concord", "PASSWORD": password, "CONNECT": 30, "DEADLINE": 60}
        store = {"LOCATION": f"amqps://{host}:{broker[1]}/%2F?{query}", "OPTIONS": options}
        usual = settings.COORDINATION
        settings.COORDINATION = usual | {"STORES": usual["STORES"] | {"secure": store}}
        stores.append(registry.rabbitmq_store("secure"))
        return queue("secure-emails", using="secure")

    yield emails
    for store in stores:
        store.close()


@pytest.mark.parametrize(
    "options",
    [{}, {"auth_mechanism": "external", "password": "unused"}],
    ids=["password", "certificate only"],
)
def test_message_larger_than_a_tls_record_is_delivered(emails, options):
    secure = emails(**options)
    secure.publish("x" * 200_000)

    message = next(iter(secure.consume(wait=30)))
    message.ack()

    assert message.body == "x" * 200_000


@pytest.mark.cases(ci=3)
@pytest.mark.parametrize(
    ("options", "message"),
    [
        ({"password": "hunter2"}, "Login was refused"),
        ({"host": "localhost"}, "wrong host name"),
        *(({"mistake": mistake}, message) for mistake, message in MISTAKES.items()),
    ],
)
def test_mistake_is_named_without_the_password(broker, emails, options, message):
    with pytest.raises(StoreUnavailable, match=message) as caught:
        emails(**options).publish("hello")

    assert options.get("password", broker[0]) not in str(caught.value)


@pytest.mark.cases(ci=1)
@pytest.mark.parametrize(
    ("more", "expected"),
    [("", "works"), ("&server_name_indication=other.test", "mismatch"), ("&verify=none", "works")],
)
def test_deployed_project_verifies_the_broker(broker, certificates, more, expected):
    files = zip(("cacertfile", "certfile", "keyfile"), certificates.client_files(), strict=True)
    url = f"amqps://concord:{broker[0]}@127.0.0.1:{broker[1]}?{urlencode(dict(files))}{more}"

    outcomes = connect("broker rabbitmq_probe", BROKER="rabbitmq", RABBITMQ_URL=url)

    assert all(expected in outcome for outcome in outcomes.values()), outcomes
