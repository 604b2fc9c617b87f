"""Concord's own PostgreSQL connections use the TLS options and the password in DATABASES."""

import shutil
from urllib.parse import urlencode, urlsplit

import pytest
from django.db import connections

from coordination.connections.django_db import database
from coordination.connections.django_db.database import Statement
from coordination.connections.postgresql import pool
from coordination.connections.postgresql.listener import subscribe
from coordination.connections.postgresql.pool import PostgreSQLPool
from coordination.exceptions import StoreUnavailable
from coordination.runtime.wakeup import WakeupRegistry
from tests.support.connections.certificates import MISTAKES
from tests.support.connections.deployed_project import connect
from tests.support.connections.postgresql_pair import pair
from tests.support.waiting import until

ALIAS = "secure"
CLIENTS = """
host all postgres 127.0.0.1/32 scram-sha-256
hostssl all concord 127.0.0.1/32 scram-sha-256 clientcert=verify-full
"""
OWN_SUBJECT = "SELECT client_dn FROM pg_stat_ssl WHERE pid = pg_backend_pid()"


@pytest.fixture(scope="module")
def url(certificates):
    """Start a server that requires TLS, a client certificate and a password."""
    with pair() as servers:
        server = servers.primary
        owner = server.data.stat()
        files = {"ca": certificates.ca, "cert": certificates.server, "key": certificates.server_key}
        for name, path in files.items():
            shutil.chown(shutil.copy(path, server.data), owner.st_uid, owner.st_gid)
            server.set(f"ssl_{name}_file", path.name)
        (server.data / "pg_hba.conf").write_text(CLIENTS)
        server.set("ssl", "on")
        server.stop()
        server.start()
        yield urlsplit(servers.url)


@pytest.fixture
def secure(url, certificates, django_db_blocker):
    """Return a function that adds the database alias and returns a pool for it."""

    def secure(*, mistake=None, host="store.test", password=url.password):
        ca, certificate, key = certificates.client_files(mistake)
        connections.settings[ALIAS] = connections.settings["default"] | {
            "NAME": "concord",
            "USER": "concord",
            "PASSWORD": password,
            "HOST": host,
            "PORT": url.port,
            "OPTIONS": {
                "hostaddr": "127.0.0.1",
                "sslmode": "verify-full",
                "channel_binding": "require",
                "sslrootcert": ca,
                **({"sslcert": certificate, "sslkey": key} if certificate else {}),
            },
        }
        return PostgreSQLPool(ALIAS, store=ALIAS, connect_ms=30_000)

    with django_db_blocker.unblock():
        yield secure
        connections[ALIAS].close()
    pool.drop_all()
    del connections[ALIAS], connections.settings[ALIAS]


def test_private_and_pipelined_connections_present_the_client_certificate(secure):
    own, large = secure(), "x" * 500_000

    ((subject,),) = own.rows(OWN_SUBJECT, (), deadline_ms=30_000)
    assert subject.endswith("/CN=concord")
    assert own.rows("SELECT %s::text", (large,), deadline_ms=30_000) == [(large,)]
    assert database.run(ALIAS, Statement(OWN_SUBJECT))[0].status == "SELECT 1"


def test_listener_receives_notifications(secure):
    own = secure()
    wakeups = WakeupRegistry()
    listener = subscribe(ALIAS, wakeups)

    def arrives():
        wakeup.wait(0)
        own.rows("SELECT pg_notify(%s, %s)", (listener.channel, "me"), deadline_ms=30_000)
        return wakeup.wait(1)

    with wakeups.register("me") as wakeup:
        listener.start()
        try:
            until(lambda: listener.is_receiving)
            until(arrives, "a notification arrives")
        finally:
            listener.stop()


@pytest.mark.parametrize(
    ("options", "message"),
    [
        ({"password": "hunter2"}, "password authentication failed"),
        ({"host": "other.test"}, "wrong host name"),
        # For an encrypted key, libpq prompts for the password, also on Django's own connection.
        *(({"mistake": key}, text) for key, text in MISTAKES.items() if key != "encrypted key"),
    ],
)
def test_mistake_is_named_without_the_password(url, secure, options, message):
    with pytest.raises(StoreUnavailable, match=message) as caught:
        secure(**options).rows("SELECT 1", (), deadline_ms=30_000)

    assert options.get("password", url.password) not in str(caught.value)


def test_deployed_project_takes_the_tls_options_from_the_url(url, certificates):
    files = zip(("sslrootcert", "sslcert", "sslkey"), certificates.client_files(), strict=True)
    query = urlencode({"sslmode": "verify-full", **dict(files)})

    outcomes = connect(
        "database",
        DATABASE_URL=f"postgres://concord@127.0.0.1:{url.port}?{query}",
        DATABASE_PASSWORD=url.password,
    )

    assert outcomes == {"database": "works"}
