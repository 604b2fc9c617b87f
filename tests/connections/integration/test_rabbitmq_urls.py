"""The query of an AMQP URL takes effect, under RabbitMQ's names and under Celery's."""

import asyncio
import contextlib
import ssl
import threading
from urllib.parse import urlsplit

import pytest

from coordination.connections.rabbitmq.address import address_of
from coordination.connections.rabbitmq.store import ConnectionRole, RabbitMQStore
from coordination.exceptions import StoreUnavailable
from coordination.health.checks import check_server_settings
from coordination.health.doctor import zookeeper_rabbitmq
from tests.support.connections.certificates import write_certificate

pytestmark = pytest.mark.cases(newest="all")

TRUST = "cacertfile={certificate}"
NAME = "server_name_indication=broker.test"
CLIENT = "certfile={certificate}&keyfile={key}"
CELERY_FILES = "ssl_ca_certs={certificate}&ssl_certfile={certificate}&ssl_keyfile={key}"


@pytest.fixture(scope="module")
def files(tmp_path_factory):
    """Return a certificate for the name broker.test, and its key."""
    certificate, key = write_certificate(tmp_path_factory.mktemp("tls"), "broker.test")
    return {"key": key, "certificate": certificate}


@pytest.fixture(scope="module")
def tls_url(rabbitmq_url, files):
    """Return the URL of a TLS proxy in front of RabbitMQ that requires a client certificate."""
    context = ssl.create_default_context(ssl.Purpose.CLIENT_AUTH, cafile=files["certificate"])
    context.verify_mode = ssl.CERT_REQUIRED
    context.load_cert_chain(files["certificate"], files["key"])
    plain = urlsplit(rabbitmq_url)

    async def copy(reader, writer):
        with contextlib.suppress(OSError), contextlib.closing(writer):
            while data := await reader.read(65_536):
                writer.write(data)

    async def relay(reader, writer):
        far_reader, far_writer = await asyncio.open_connection(plain.hostname, plain.port)
        await asyncio.gather(copy(reader, far_writer), copy(far_reader, writer))

    with asyncio.Runner(loop_factory=asyncio.new_event_loop) as runner:
        server = runner.run(asyncio.start_server(relay, "127.0.0.1", 0, ssl=context))
        loop = runner.get_loop()
        thread = threading.Thread(target=loop.run_forever, daemon=True)
        thread.start()
        login, port = plain.netloc.rpartition("@")[0], server.sockets[0].getsockname()[1]
        yield f"amqps://{login}@127.0.0.1:{port}{plain.path}"
        loop.call_soon_threadsafe(loop.stop)
        thread.join()
        server.close()


def run(url, steps):
    options = {"connect_ms": 20_000, "deadline_ms": 30_000}
    with contextlib.closing(RabbitMQStore("rabbitmq", url, options=options)) as store:
        return store.run(steps, role=ConnectionRole.CONSUME, mutates=False)


def open_channel(wire):
    return (yield from wire.channel()).number


def use_store(settings, backend, location):
    store = {"BACKEND": backend, "LOCATION": location}
    settings.COORDINATION = {
        "STORES": {"database": {"BACKEND": "database"}, "other": store},
        "DEFAULT": "database",
    }


@pytest.mark.parametrize(
    "query",
    [
        f"{TRUST}&{NAME}&{CLIENT}&verify=verify_peer",
        f"{CLIENT}&verify=verify_none",
        f"{TRUST}&{CLIENT}&server_name_indication=disable",
        f"{CELERY_FILES}&ssl_cert_reqs=CERT_REQUIRED&ssl_check_hostname=false",
    ],
)
def test_tls_parameters_are_used(tls_url, files, query):
    assert run(f"{tls_url}?{query.format(**files)}", open_channel) == 1


@pytest.mark.parametrize(
    ("query", "reason"),
    [
        (f"{NAME}&{CLIENT}", "CERTIFICATE_VERIFY_FAILED"),
        (f"{TRUST}&{CLIENT}", "mismatch"),
        (f"{TRUST}&{NAME}", "cannot connect"),
        ("cacertfile=/no/such.pem", "cannot read the TLS file /no/such.pem"),
    ],
)
def test_certificates_are_verified_unless_the_url_says_otherwise(tls_url, files, query, reason):
    with pytest.raises(StoreUnavailable, match=reason):
        run(f"{tls_url}?{query.format(**files)}", open_channel)


def test_heartbeat_login_method_and_channel_max_are_used(rabbitmq_url):
    def negotiated(wire):
        yield from wire.channel()
        return wire._connection.heartbeat, wire._connection.authentication[0].mechanism

    def two_channels(wire):
        yield from wire.channel()
        yield from wire.channel()

    url = f"{rabbitmq_url}?heartbeat=7&auth_mechanism=amqplain&channel_max=1"

    assert run(url, negotiated) == (7, b"AMQPLAIN")
    with pytest.raises(StoreUnavailable, match="all 1 channels are in use"):
        run(url, two_channels)


def test_celerys_ssl_parameters_turn_tls_on():
    for query in ("ssl=1", "ssl_cert_reqs=required"):
        address = address_of(f"amqp://host?{query}")
        assert (address.tls, address.port) == (True, 5671)


def test_connect_timeout_is_read_in_either_unit():
    for query in ("connection_timeout=2500", "connect_timeout=2.5"):
        assert address_of(f"amqp://host?{query}").connect_ms == 2_500


@pytest.mark.parametrize(
    ("backend", "location", "named"),
    [
        ("rabbitmq", "amqp://u:hunter2@host?cacertfile=ca.pem", "'cacertfile' is for TLS"),
        ("rabbitmq", "amqps://host?verify=maybe", "'verify' must be one of"),
        ("rabbitmq", "amqps://host?password=hunter2", "'password' is not supported"),
        ("rabbitmq", "amqp://host?heartbeat=-1", "'heartbeat'"),
        ("rabbitmq", "amqp://host?connection_timeout=0", "'connection_timeout'"),
        ("rabbitmq", "amqp://u:hunter2@one//;amqp://u:hunter2@two//", "one URL"),
        ("rabbitmq", "amqp://u:hunter2/@host", "percent-encode"),
        ("rabbitmq", "amqp://u:1?hunter2=@host", "percent-encode"),
        ("rabbitmq", "amqp://u:[hunter2]@host", "percent-encode"),
        ("zookeeper", "u:hunter2/@host:2181", "host:port"),
    ],
)
def test_e150_location_is_rejected_by_name_without_its_password(settings, backend, location, named):
    use_store(settings, backend, location)

    (error,) = check_server_settings(None)

    assert error.id == "concord.E150"
    assert named in error.msg
    assert "hunter2" not in f"{error} {zookeeper_rabbitmq.probe(backend, 'other')}"


def test_parameter_without_effect_is_an_error(settings):
    use_store(settings, "rabbitmq", "amqps://host?heartbeat=5&cacertfle=ca.pem")

    (error,) = check_server_settings(None)

    assert error.id == "concord.E150"
    assert error.msg.endswith("without effect: cacertfle.")
