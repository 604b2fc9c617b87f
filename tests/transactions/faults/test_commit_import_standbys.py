"""The importer stores no decision that a failover could still undo."""

import pytest
from django.db import connections

from coordination import distributed_atomic
from coordination.transactions.deciding.importing import import_all
from coordination.transactions.stores.tables import Transaction
from tests.support.databases import ALIASES
from tests.support.transactions.ledger import execute
from tests.support.transactions.private_server import connected_to, migrated_pair
from tests.support.waiting import until

pytestmark = pytest.mark.django_db(transaction=True, databases=ALIASES)

WAITING = "SELECT datname FROM pg_stat_activity WHERE wait_event = 'SyncRep'"


def test_import_waits_for_the_synchronous_standby():
    setup = "CREATE TABLE note (id int); GRANT ALL ON note TO concord"
    with migrated_pair(setup) as servers, connected_to(servers):
        with distributed_atomic("bank_a", "default"):
            for using in ("default", "bank_a"):
                execute(using, "INSERT INTO note VALUES (1)")
        # The coordinator's own writes must not be what waits.
        servers.primary.ask("ALTER DATABASE concord SET synchronous_commit = local")
        servers.primary.set("synchronous_standby_names", "absent")
        connections.close_all()
        until(lambda: execute("bank_a", "SHOW synchronous_standby_names") == [("absent",)])

        assert [import_all(), import_all(), Transaction.objects.count()] == [0, 0, 0]
        assert len(servers.primary.ask(WAITING)) <= 1

        servers.primary.set("synchronous_standby_names", "")
        until(import_all)
        assert Transaction.objects.get().ended_at is not None
