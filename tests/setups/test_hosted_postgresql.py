"""Registers and loss detection on a private server that has the restrictions of hosted ones."""

from contextlib import contextmanager
from urllib.parse import urlsplit

import psycopg
import pytest
from django.core.management import call_command
from django.db import connection

from coordination import conf
from coordination.base.observer.losses import marks
from coordination.base.observer.losses.monitor import ContinuityMonitor
from coordination.base.observer.losses.tables import LossReport
from coordination.consensus.api import register
from coordination.consensus.core.messages import ReadRequest
from coordination.consensus.core.types import (
    QuorumMember,
    QuorumView,
    ReadReply,
    Register,
    RequestStamp,
)
from coordination.consensus.stores.postgresql.acceptor import PostgresAcceptor
from coordination.consensus.stores.postgresql.store import PostgresRegisters
from coordination.exceptions import CoordinationError, StoreUnavailable
from coordination.health.doctor import database as database_probe
from coordination.management.marked_stores import marked_stores
from tests.support.connections.postgresql_pair import pair
from tests.support.databases import empty, switch_database
from tests.support.waiting import until

pytestmark = [
    pytest.mark.django_db(transaction=True),
    pytest.mark.cases(oldest="all", newest="all"),
]

DEADLINE_MS = 30_000
WAL = "pg_current_wal_insert_lsn, pg_current_wal_lsn, pg_walfile_name"
WAL_AND_CONTROL = f"{WAL}, pg_control_system, pg_control_checkpoint, pg_control_recovery"


@pytest.fixture(scope="module")
def private_pair():
    with pair() as servers:
        yield servers


@pytest.fixture
def hosted(private_pair, _django_db_helper, settings, monkeypatch):
    """Make the pair's primary the default database and the only store."""
    monkeypatch.setattr(marks, "DEADLINE_MS", DEADLINE_MS)
    shared = dict(connection.settings_dict)
    store = {"BACKEND": "database", "OPTIONS": {"DEADLINE": DEADLINE_MS / 1000}}
    settings.COORDINATION = {"NODE": "test", "STORES": {"database": store}, "DEFAULT": "database"}
    connect_to_primary(private_pair)
    try:
        if not connection.introspection.table_names():
            call_command("migrate", verbosity=0)
        yield private_pair
        empty("default")
    finally:
        connection.settings_dict.update(shared)
        switch_database("default", shared["NAME"])


def connect_to_primary(servers):
    url = urlsplit(servers.url)
    connection.settings_dict.update(
        HOST=url.hostname, PORT=servers.primary.port, USER=url.username, PASSWORD=url.password
    )
    switch_database("default", "concord")


@contextmanager
def revoked(servers, functions):
    servers.primary.ask(f"REVOKE EXECUTE ON FUNCTION {functions} FROM PUBLIC", database="concord")
    try:
        yield
    finally:
        servers.primary.ask(f"GRANT EXECUTE ON FUNCTION {functions} TO PUBLIC", database="concord")


@contextmanager
def turned_off(servers, name):
    def change(value):
        servers.primary.set(name, value)
        until(lambda: servers.primary.ask(f"SHOW {name}") == [(value,)])

    change("off")
    try:
        yield
    finally:
        change("on")


def vouch(settings, alias="default"):
    settings.COORDINATION = settings.COORDINATION | {"DURABLE_DATABASES": [alias]}


def doctor():
    return database_probe.probe("default", frozenset({"locks"}))


def warns_of_lost_commits():
    return "concord.W128" in [message.id for message in doctor().messages]


def acceptor():
    return PostgresAcceptor(conf.current().stores["database"])


def initialize_acceptor():
    assert acceptor().initialize(
        "first", QuorumView(1, (QuorumMember("database", "first"),)), deadline_ms=DEADLINE_MS
    )


def can_vote():
    read = [ReadRequest(Register(name="x", period=1))]
    (reply,) = acceptor().request(
        RequestStamp(incarnation="first", version=1), read, deadline_ms=DEADLINE_MS
    )
    return isinstance(reply, ReadReply)


def losses():
    """Check the database as a newly started observer, and return the kind of each loss."""
    stores = [store for store in marked_stores() if store.subject == "database"]
    ContinuityMonitor("default", stores, lambda: True).step()
    return list(LossReport.objects.values_list("kind", flat=True))


@pytest.mark.cases(ci=1)
@pytest.mark.parametrize("name", ["fsync", "full_page_writes"])
def test_operator_vouches_for_durable_storage(hosted, settings, name):
    with turned_off(hosted, name):
        vouch(settings)
        assert register("x").decide("a") == "a"
        proposals = {Register(name=key, period=1): key for key in "cab"}
        results = PostgresRegisters(conf.current().stores["database"]).decide_many(proposals)
        assert {key: result.value for key, result in results.items()} == proposals
        initialize_acceptor()
        assert can_vote()
        assert not warns_of_lost_commits()

        vouch(settings, "bank_a")
        with pytest.raises(StoreUnavailable, match=f"{name} is off.*DURABLE_DATABASES"):
            register("y").decide("a")
        assert not can_vote()
        assert warns_of_lost_commits() == (name == "fsync")


def test_vouching_does_not_cover_the_projects_asynchronous_commits(hosted, settings):
    vouch(settings)
    with turned_off(hosted, "synchronous_commit"):
        assert register("x").decide("a") == "a"
        assert warns_of_lost_commits()


@pytest.mark.parametrize("functions", [WAL, WAL_AND_CONTROL], ids=["WAL", "control file too"])
def test_restored_table_is_reported_but_a_change_of_privileges_is_not(hosted, functions):
    assert losses() == []
    assert "snapshot" not in doctor().detail
    with revoked(hosted, functions), connection.cursor() as cursor:
        assert losses() == []
        cursor.execute("""ALTER TABLE concord_store_mark RENAME TO original;
            CREATE TABLE concord_store_mark (LIKE original INCLUDING ALL);
            INSERT INTO concord_store_mark TABLE original;
            DROP TABLE original""")

        assert losses() == ["replaced"]
        assert "snapshot" in doctor().detail


def test_promotion_is_noticed_without_the_wal_functions(hosted):
    initialize_acceptor()
    with revoked(hosted, WAL):
        assert can_vote()
        assert losses() == []
        hosted.join()
        with pytest.raises(psycopg.errors.ReadOnlySqlTransaction):
            hosted.standby.ask("SELECT concord_timeline()", database="concord")
        # Dirty pages prolong the checkpoint that follows the promotion.
        hosted.primary.ask("CREATE TABLE filler AS SELECT generate_series(1, 100000)")
        hosted.fail_over()
        connect_to_primary(hosted)

        assert not can_vote()
        assert losses() == ["replaced"]
        hosted.primary.ask("CHECKPOINT")
        assert not can_vote()
        assert losses() == ["replaced"]


def test_server_that_hides_its_timeline_cannot_vote(hosted):
    initialize_acceptor()
    with revoked(hosted, WAL_AND_CONTROL):
        with pytest.raises(CoordinationError, match="pg_control_checkpoint"):
            can_vote()
        assert register("x").decide("a") == "a"
