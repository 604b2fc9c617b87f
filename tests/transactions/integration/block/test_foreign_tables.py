"""A write through `postgres_fdw` gets no transaction id, but is part of the block."""

from urllib.parse import urlsplit

import pytest
from django.core.management import call_command
from django.db import NotSupportedError, connections, transaction

from coordination import NotSupportedByStore, distributed_atomic
from tests.support.connections.postgresql_pair import pair
from tests.support.databases import WITH_LEDGERS
from tests.support.environment import missing
from tests.support.transactions.block.writes import add, list_databases, visible
from tests.support.transactions.ledger import amount, execute

pytestmark = WITH_LEDGERS

SHOP = "shop"


@pytest.fixture
def shop():
    """Add a database with a foreign table, on a server whose superuser can create that."""
    with pair() as servers:
        if not servers.primary.ask(
            "SELECT 1 FROM pg_available_extensions WHERE name = 'postgres_fdw'"
        ):
            missing("postgresql-contrib")
        url = urlsplit(servers.url)
        name = url.path[1:]
        servers.primary.ask(
            f"""CREATE EXTENSION postgres_fdw;
            CREATE SERVER books FOREIGN DATA WRAPPER postgres_fdw
                OPTIONS (host '127.0.0.1', port '{servers.primary.port}', dbname '{name}');
            CREATE USER MAPPING FOR PUBLIC SERVER books
                OPTIONS (user '{url.username}', password '{url.password}');
            CREATE TABLE entry (id int PRIMARY KEY DEFERRABLE INITIALLY DEFERRED);
            CREATE FOREIGN TABLE remote (id int) SERVER books OPTIONS (table_name 'entry');
            GRANT ALL ON entry, remote TO PUBLIC""",
            database=name,
        )
        address = {"NAME": name, "PASSWORD": url.password, "PORT": servers.primary.port}
        connections.settings[SHOP] = connections["default"].settings_dict | address
        try:
            call_command("migrate", "coordination", database=SHOP, verbosity=0)
            yield servers.primary
        finally:
            connections[SHOP].close()
            del connections[SHOP], connections.settings[SHOP]


def test_write_to_a_foreign_table_commits_only_alone(shop, settings):
    list_databases(settings, "default", SHOP)
    try:
        with pytest.raises(NotSupportedError), transaction.atomic():
            execute(SHOP, "INSERT INTO remote VALUES (1), (1)")
            add("default")
        with pytest.raises(NotSupportedError, match="table remote"), transaction.atomic():
            execute(SHOP, "INSERT INTO entry VALUES (3); INSERT INTO remote VALUES (4)")
            add("default")
        with transaction.atomic():
            amount("default")
            execute(SHOP, "INSERT INTO remote VALUES (2)")
        with transaction.atomic():
            assert execute(SHOP, "SELECT id FROM remote") == [(2,)]
            add("default")
    finally:
        list_databases(settings)

    assert visible("default") == [101]


@pytest.mark.cases(ci=1)
@pytest.mark.parametrize("role", ["last agent", "last resource"])
def test_database_that_does_not_prepare_is_refused_too(role, shop, settings):
    if role == "last agent":
        options = settings.COORDINATION["TRANSACTIONS"] | {"USING": SHOP}
        settings.COORDINATION = settings.COORDINATION | {"TRANSACTIONS": options}
    else:
        shop.set("max_prepared_transactions", "0")
        connections[SHOP].close()
        shop.stop()
        shop.start()

    with pytest.raises(NotSupportedByStore, match="foreign table remote"):
        with distributed_atomic("default", SHOP):
            execute(SHOP, "INSERT INTO remote VALUES (1)")
            add("default")

    assert (execute(SHOP, "SELECT id FROM entry"), visible("default")) == ([], [100])
