"""A role that may commit without a lock may also commit under one."""

from contextlib import contextmanager
from urllib.parse import urlsplit

import pytest
from django.conf import settings
from django.core.management import call_command
from django.db import connections
from django.db.backends.signals import connection_created
from django.db.transaction import atomic
from django.test import override_settings

from coordination import CommitRefused, lock
from coordination.connections.postgresql import listener, pool
from tests.support.connections.postgresql_pair import pair
from tests.support.transactions.ledger import execute

pytestmark = [
    pytest.mark.django_db(transaction=True),
    pytest.mark.cases(oldest="all", newest="all"),
]

SHOP = "shop"
PASSWORD = "only-for-tests"
ROLES = f"""
CREATE ROLE admin LOGIN SUPERUSER PASSWORD '{PASSWORD}';
CREATE ROLE clerk;
CREATE ROLE tables_only;
CREATE ROLE web LOGIN PASSWORD '{PASSWORD}' IN ROLE {{owner}}, clerk, tables_only;
CREATE ROLE gate LOGIN NOINHERIT PASSWORD '{PASSWORD}' IN ROLE {{owner}}, clerk"""
SCHEMA = """
CREATE TABLE sale (id serial, seller name, path text);
CREATE FUNCTION sign() RETURNS trigger LANGUAGE plpgsql AS $$ BEGIN
    UPDATE public.sale SET seller = current_user, path = current_setting('search_path');
    RETURN NULL;
END $$;
CREATE CONSTRAINT TRIGGER sign AFTER INSERT ON sale INITIALLY DEFERRED
    FOR EACH ROW EXECUTE FUNCTION sign();
GRANT ALL ON sale, sale_id_seq TO PUBLIC;
GRANT ALL ON ALL TABLES IN SCHEMA public TO tables_only;
REVOKE EXECUTE ON FUNCTION concord_lock_pin FROM PUBLIC"""


@pytest.fixture(scope="module")
def server(django_db_setup, django_db_blocker):
    """Provide a separate server, because only a superuser can create roles."""
    with pair() as servers, django_db_blocker.unblock():
        owner = urlsplit(servers.url).username
        servers.primary.ask(ROLES.format(owner=owner))
        with logged_in(servers, "web", assume_role=owner):
            call_command("migrate", "coordination", database=SHOP, verbosity=0)
            execute(SHOP, SCHEMA)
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
    stores = settings.COORDINATION["STORES"] | {SHOP: {"BACKEND": "database", "USING": SHOP}}
    try:
        with override_settings(COORDINATION=settings.COORDINATION | {"STORES": stores}):
            yield
    finally:
        listener.stop_all()
        pool.drop_all()
        connections[SHOP].close()
        del connections[SHOP], connections.settings[SHOP]


@pytest.mark.parametrize(
    ("user", "switch", "seller"),
    [
        ("web", "SET LOCAL ROLE clerk", "clerk"),
        ("web", "SET ROLE tables_only", "tables_only"),
        ("admin", "SET SESSION AUTHORIZATION clerk", "clerk"),
        ("gate", "SET LOCAL ROLE clerk", "clerk"),
    ],
)
def test_restricted_role_commits_and_runs_its_own_triggers(user, switch, seller, server):
    def assume_owner(connection, **_):
        if connection.alias == SHOP and user == "gate":
            connection.connection.execute(f"SET ROLE {urlsplit(server.url).username}")

    def sell():
        execute(SHOP, f"{switch}; SET LOCAL search_path = pg_catalog")
        execute(SHOP, "INSERT INTO public.sale DEFAULT VALUES")

    connection_created.connect(assume_owner)
    with logged_in(server, user):
        execute(SHOP, "DELETE FROM sale")

        with lock("sales", using=SHOP), atomic(SHOP):
            sell()
        with pytest.raises(CommitRefused), lock("sales", using=SHOP), atomic(SHOP):
            sell()
            lock.force_release("sales", using=SHOP, actor="ada", reason="a test")

        assert execute(SHOP, "SELECT seller, path FROM sale") == [(seller, "pg_catalog")]
        stays = not switch.startswith("SET LOCAL")
        assert execute(SHOP, "SELECT current_user = %s", seller) == [(stays,)]
