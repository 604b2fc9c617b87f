"""One poll shows which of a server's other databases may have been written."""

import psycopg
from django.db import connections

from coordination.connections.shared_connections import close_idle
from coordination.management.visiting.schedule import VisitedDatabase
from coordination.management.visiting.visitor import _poll_database
from tests.support.databases import WITH_LEDGERS
from tests.support.threads import at_once
from tests.support.waiting import until

pytestmark = WITH_LEDGERS


def test_database_is_never_untouched_after_a_write():
    def poll(alias):
        (result,) = at_once(lambda: _poll_database(alias, [], []))
        close_idle()
        return result

    def is_untouched():
        visited.record_server(poll("default"), "server", 0)
        return visited.is_untouched

    def is_untouched_after_a_visit():
        visited.begin_poll(0)
        visited.record_poll(poll("bank_b"), 0)
        return is_untouched()

    params = connections["bank_b"].get_connection_params()
    connections["bank_b"].close()
    visited = VisitedDatabase(alias="bank_b", address="server", name=params["dbname"], rivals=1)
    until(is_untouched_after_a_visit)

    with psycopg.connect(**params, autocommit=True) as writer:
        writer.execute("CREATE TEMPORARY TABLE written AS SELECT 1")
        assert not is_untouched()
    until(lambda: visited.name not in poll("default").in_use)

    assert not is_untouched()
