"""Concord's own connections have a name in `pg_stat_activity`, and the site's keep theirs."""

from concurrent.futures import ThreadPoolExecutor
from contextlib import closing

import pytest
from django.db import connections

from coordination.connections.django_db.lifecycle import without_pool
from coordination.connections.postgresql.connection import PostgreSQLConnection
from coordination.connections.shared_connections import close_idle, shared_connections
from coordination.runtime import clock
from tests.support.connections.pgbouncer import pool  # noqa: F401
from tests.support.databases import ALIASES

pytestmark = pytest.mark.django_db(transaction=True, databases=ALIASES)

# A transaction sees pg_stat_activity as at its first read, which may precede the naming.
NAME = "SELECT current_setting('application_name')"


@pytest.fixture(autouse=True)
def options(monkeypatch):
    """The OPTIONS of a site that sets no name."""
    found = connections["default"].settings_dict["OPTIONS"]
    monkeypatch.delitem(found, "application_name")
    monkeypatch.delenv("PGAPPNAME", raising=False)
    close_idle()
    yield found
    close_idle()


def name_of(connection):
    with closing(connection), connection.cursor() as cursor:
        cursor.execute(NAME)
        return cursor.fetchone()[0]


def in_thread(name, read=lambda: name_of(connections["default"])):
    with ThreadPoolExecutor(1, thread_name_prefix=name) as thread:
        return thread.submit(read).result()


def on_shared_session():
    with shared_connections():
        return name_of(connections["default"])


def own_names():
    until = clock.monotonic() + 30
    with closing(PostgreSQLConnection("default", until)) as own:
        ((of_pool,),) = own.run(NAME.encode(), (), until)
    return {
        "pool and listener": of_pool,
        "thread": in_thread("concord-test"),
        "separate": name_of(without_pool("default")),
        "shared": in_thread("request", on_shared_session),
    }


def test_only_concords_connections_are_named():
    names = own_names()

    assert names == dict.fromkeys(names, "concord")
    assert in_thread("request") == in_thread("concord-consumer-1") == ""


@pytest.mark.parametrize("pool", [1], indirect=True)
def test_site_does_not_inherit_the_name_through_pgbouncer(pool):  # noqa: F811
    assert own_names()["pool and listener"] == "concord"
    assert in_thread("request") == ""


def test_name_leaves_no_transaction_open_without_autocommit():
    connection = without_pool("default")
    connection.settings_dict["AUTOCOMMIT"] = False
    connection.ensure_connection()

    assert connection.connection.info.transaction_status.name == "IDLE"
    assert name_of(connection) == "concord"


@pytest.mark.parametrize(
    ("key", "value"),
    [
        ("application_name", "shop"),
        ("options", "-c application_name=shop"),
        ("PGAPPNAME", "shop"),
    ],
)
def test_sites_name_is_kept(options, monkeypatch, key, value):
    if key.isupper():
        monkeypatch.setenv(key, value)
    else:
        monkeypatch.setitem(options, key, value)

    assert set(own_names().values()) == {"shop"}


def test_djangos_pool_stays_unnamed_if_concords_thread_opens_it(options, monkeypatch):
    monkeypatch.setitem(options, "pool", {"min_size": 1})
    monkeypatch.setitem(connections["default"].settings_dict, "CONN_MAX_AGE", 0)
    try:
        assert in_thread("concord-test") == ""
    finally:
        connections["default"].close_pool()
        monkeypatch.undo()
