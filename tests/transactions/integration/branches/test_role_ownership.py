"""Branches that one PostgreSQL role prepares and a process with another role has to finish."""

from contextlib import contextmanager
from urllib.parse import urlsplit

import pytest
from django.core.management import call_command
from django.db import connections

from coordination import distributed_transaction, participant
from coordination.health.doctor import transactions as transactions_probe
from coordination.transactions.execution import worker
from coordination.transactions.participants import registry
from coordination.transactions.stores.tables import Branch
from tests.support.connections.postgresql_pair import pair
from tests.support.databases import WITH_LEDGERS
from tests.support.transactions import ledger

pytestmark = WITH_LEDGERS

SHOP = "shop"
PASSWORD = "only-for-tests"


@pytest.fixture(scope="module")
def server(django_db_setup, django_db_blocker):
    """Provide a separate server, because only a superuser can create roles."""
    with pair() as servers, django_db_blocker.unblock():
        owner = urlsplit(servers.url).username
        for name in ("web", "member", "stranger"):
            servers.primary.ask(f"CREATE ROLE {name} LOGIN PASSWORD '{PASSWORD}' IN ROLE {owner}")
        servers.primary.ask("GRANT web TO member")
        servers.primary.ask(f"CREATE ROLE admin LOGIN SUPERUSER PASSWORD '{PASSWORD}'")
        with logged_in(servers, "web", assume_role=owner):
            call_command("migrate", "coordination", database=SHOP, verbosity=0)
            ledger.execute(SHOP, "CREATE TABLE sale (gid text)")
        yield servers


@contextmanager
def logged_in(servers, user, **options):
    usual = connections["default"].settings_dict
    connections.settings[SHOP] = usual | {
        "NAME": urlsplit(servers.url).path[1:],
        "USER": user,
        "PASSWORD": PASSWORD,
        "HOST": "127.0.0.1",
        "PORT": servers.primary.port,
        "OPTIONS": usual["OPTIONS"] | options,
    }
    try:
        yield
    finally:
        connections[SHOP].close()
        del connections[SHOP], connections.settings[SHOP]


@pytest.fixture(autouse=True)
def sells(server, monkeypatch):
    monkeypatch.setattr(registry, "_registry", dict(registry._registry))

    @participant("bank.owner.sell", using=SHOP)
    def sell(ctx, sql):
        ledger.execute(SHOP, sql)
        ledger.execute(SHOP, "INSERT INTO sale VALUES (%s)", ctx.gid)

    @participant("bank.owner.agree", using="bank_a")
    def agree(ctx):
        pass

    yield
    with logged_in(server, "admin"):
        ledger.sweep_prepared(SHOP)


def prepare_sale(sql="SELECT 1"):
    """Return a transaction whose first branch is prepared and whose second has yet to vote."""
    with distributed_transaction("sale", wait=False, deadline=60) as tx:
        tx.enlist("bank.owner.sell", sql=sql)
        tx.enlist("bank.owner.agree")
    worker.prepare(tx.gid, [1])
    assert len(ledger.prepared(SHOP)) == 1
    return tx


def commit(tx):
    worker.prepare(tx.gid, [2])


def sales(tx):
    return len(ledger.execute(SHOP, "SELECT 1 FROM sale WHERE gid = %s", tx.gid))


def warnings():
    return [each for each in transactions_probe.probe().messages if each.id == "concord.W100"]


@pytest.mark.parametrize("commits", [True, False])
def test_member_of_the_preparing_role_finishes_the_branch(server, commits):
    with logged_in(server, "web"):
        tx = prepare_sale()

    with logged_in(server, "member"):
        assert warnings() == []
        if commits:
            commit(tx)
        else:
            tx.cancel()
            worker.finish(tx.gid, [1])

        assert (ledger.prepared(SHOP), sales(tx)) == ([], int(commits))
        assert ledger.execute(SHOP, "SELECT current_user") == [("member",)]


def test_branch_prepared_after_middleware_set_a_role_is_finished_by_another_process(server):
    with logged_in(server, "member"):
        ledger.execute(SHOP, "SET ROLE web")
        tx = prepare_sale()

    with logged_in(server, "member"):
        commit(tx)
        assert (ledger.prepared(SHOP), sales(tx)) == ([], 1)


@pytest.mark.cases(ci=1)
@pytest.mark.parametrize("sql", ["SELECT 1", "RESET ROLE", "SET LOCAL ROLE web"])
def test_users_that_assume_one_role_finish_each_others_branches(server, sql):
    role = urlsplit(server.url).username
    with logged_in(server, "web", assume_role=role):
        tx = prepare_sale(sql)
        assert ledger.execute(SHOP, "SELECT current_user") == [(role,)]

    with logged_in(server, "stranger", assume_role=role):
        commit(tx)
        assert (ledger.prepared(SHOP), sales(tx)) == ([], 1)


@pytest.mark.parametrize("scope", ["", "LOCAL"])
def test_session_authorization_of_a_body_is_restored(server, scope):
    with logged_in(server, "admin", assume_role="web"):
        tx = prepare_sale(f"SET {scope} SESSION AUTHORIZATION stranger")
        assert ledger.execute(SHOP, "SELECT session_user, current_user") == [("admin", "web")]

    with logged_in(server, "web"):
        commit(tx)
        assert (ledger.prepared(SHOP), sales(tx)) == ([], 1)


def test_branch_that_this_user_cannot_finish_is_named_with_the_fix(server):
    with logged_in(server, "web"):
        tx = prepare_sale()

    with logged_in(server, "stranger"):
        commit(tx)
        (warning,) = warnings()

    fix = 'GRANT "web" TO "stranger"'
    assert f"cc:{tx.gid}:1" in warning.msg
    assert fix in warning.msg
    assert fix in Branch.objects.get(transaction=tx.gid, seq=1).last_error


def test_role_with_the_usual_grants_caps_the_event_table(server, settings):
    server.primary.ask(f"CREATE ROLE limited LOGIN PASSWORD '{PASSWORD}'")
    with logged_in(server, "admin", options="-c search_path=capped"):
        settings.COORDINATION = {
            "NODE": "test",
            "STORES": {SHOP: {"BACKEND": "database", "USING": SHOP}},
            "DEFAULT": SHOP,
        }
        ledger.execute(SHOP, "CREATE SCHEMA capped; GRANT USAGE ON SCHEMA capped TO limited")
        call_command("migrate", "coordination", database=SHOP, verbosity=0)
        for rights in (
            "SELECT, INSERT, UPDATE, DELETE ON ALL TABLES",
            "USAGE, SELECT ON ALL SEQUENCES",
        ):
            ledger.execute(SHOP, f"GRANT {rights} IN SCHEMA capped TO limited")
    with logged_in(server, "limited", options="-c search_path=capped"):
        ledger.execute(SHOP, "SELECT concord_event_cap(260000)")

        position = ledger.execute(SHOP, "SELECT last_value FROM concord_event_cap_position")
        assert position == [(10_000,)]
        other = "concord_event_cap_advance(pg_get_serial_sequence('concord_event_row', 'id'), 1)"
        assert ledger.execute(SHOP, f"SELECT {other}") == [(None,)]
