"""Blocks and deadlines work when Django's connection is an APM agent's proxy for psycopg's."""

import socket
from contextlib import contextmanager

import pytest
from django.db import OperationalError, connections

from coordination import distributed_atomic
from coordination.connections.django_db import database
from coordination.connections.django_db.deadlines import custom_deadline, translate_timeouts
from coordination.connections.django_db.polling import StatementTimeout
from coordination.exceptions import OutcomeUnknown, TransactionAborted
from coordination.runtime import clock, deadlines
from tests.support.connections import apm_agent
from tests.support.databases import ALIASES
from tests.support.deadlines import SHORT_S
from tests.support.transactions.ledger import execute

pytestmark = [
    pytest.mark.django_db(transaction=True, databases=ALIASES),
    pytest.mark.cases(oldest="all"),
]

USING = "bank_a"
POOL = {"pool": {"min_size": 1, "max_size": 1}}
NEVER_ENDS = "SELECT pg_sleep(3600)"


@contextmanager
def under_agent(**settings):
    connection = connections[USING]
    connections.close_all()
    with pytest.MonkeyPatch.context() as patch:
        apm_agent.install(patch.setattr)
        for key, value in {"CONN_MAX_AGE": 0, **settings}.items():
            patch.setitem(connection.settings_dict, key, value)
        try:
            yield connection
        finally:
            connections.close_all()
            connection.close_pool()


@pytest.fixture(params=[{}, POOL], ids=["direct", "pool"])
def proxied(request, transactional_db):
    with under_agent(OPTIONS=request.param) as connection:
        # Otherwise a statement that timed out would outlive its test.
        execute(USING, "SET client_connection_check_interval = 100")
        assert type(connection.connection) is apm_agent.TracedConnection
        yield connection


def test_block_commits_in_both_databases(proxied):
    with distributed_atomic(USING, "bank_b"):
        for alias in (USING, "bank_b"):
            execute(alias, "CREATE TABLE proxied AS SELECT 1")

    for alias in (USING, "bank_b"):
        assert execute(alias, "TABLE proxied") == [(1,)]
        execute(alias, "DROP TABLE proxied")
    assert "wait" not in vars(proxied.connection)


@pytest.mark.usefixtures("proxied")
def test_deadline_of_a_block_ends_its_statement():
    with pytest.raises(TransactionAborted), distributed_atomic(USING, "bank_b", deadline=1):
        execute(USING, NEVER_ENDS)

    assert execute(USING, "SELECT 1") == [(1,)]


def test_limit_of_a_participant_ends_its_statement(proxied):
    with pytest.raises(OperationalError) as raised, custom_deadline(proxied, SHORT_S):
        execute(USING, NEVER_ENDS)

    assert isinstance(raised.value.__cause__, StatementTimeout)


@pytest.mark.usefixtures("proxied")
def test_deadline_of_a_call_ends_its_statement():
    with pytest.raises(OutcomeUnknown), translate_timeouts(USING):
        deadlines.run(lambda: execute(USING, NEVER_ENDS), until=clock.monotonic() + SHORT_S)


def test_pooled_session_keeps_its_prepared_statements_behind_a_new_proxy():
    with under_agent(OPTIONS=POOL | {"prepare_threshold": 0}) as connection:
        for number in range(2):
            connection.ensure_connection()
            connection.connection = apm_agent.TracedConnection(connection.connection)

            (result,) = database.run(USING, database.Statement("SELECT %s::int", [number]))

            assert result.rows == [(number,)]
            connection.close()


def test_silent_host_leaves_time_for_the_next():
    settings = connections[USING].settings_dict
    with socket.create_server(("127.0.0.1", 0)) as silent:
        hosts = f"127.0.0.1,{settings['HOST']}"
        ports = f"{silent.getsockname()[1]},{settings['PORT']}"

        def query():
            with translate_timeouts(USING):
                return execute(USING, "SELECT 1 FROM pg_sleep(1)")

        with under_agent(HOST=hosts, PORT=ports, OPTIONS={}):
            assert deadlines.run(query, until=clock.monotonic() + 8) == [(1,)]
