"""`idle_in_transaction_session_timeout` ends an idle block, but not a busy one."""

from functools import partial

import pytest
from django.db import OperationalError, connections
from django.db.transaction import atomic

from coordination import queue
from tests.support.transactions.block.callers import set_time_limit
from tests.support.transactions.block.writes import add, four_ledgers, list_databases, visible
from tests.support.transactions.branch_modes import LITE
from tests.support.transactions.ledger import amount, execute
from tests.support.waiting import pass_time

__all__ = ["four_ledgers"]
pytestmark = [
    pytest.mark.django_db(transaction=True, databases="__all__"),
    pytest.mark.cases(oldest=1, newest="all"),
]

BOTH = ("default", "bank_a")


@pytest.fixture(autouse=True)
def _listed(four_ledgers, settings):
    list_databases(settings, *BOTH, LITE)


TIMEOUT_S = 1.5
STEPS = 20


def start_idling():
    execute("bank_a", f"SET LOCAL idle_in_transaction_session_timeout = '{TIMEOUT_S}s'")


def statements(using="default"):
    for _ in range(STEPS):
        amount(using)
        pass_time(0.1)


def long_statement():
    execute("default", "SELECT pg_sleep(%s)", STEPS / 10)


def fetches():
    with connections["default"].chunked_cursor() as cursor:
        cursor.execute("SELECT generate_series(1, %s)", [STEPS])
        for _ in iter(cursor.fetchone, None):
            pass_time(0.1)


def messages():
    for _ in range(STEPS):
        queue("busy", using="database").publish("hello")
        pass_time(0.1)


@pytest.mark.cases(ci=1)
@pytest.mark.parametrize(
    "work", [statements, partial(statements, LITE), long_statement, fetches, messages]
)
def test_busy_block_commits(work):
    with atomic():
        start_idling()
        work()
        add(*BOTH)

    assert visible(*BOTH) == [101, 101]


def test_idle_block_fails_and_names_the_database():
    with pytest.raises(OperationalError, match=r"'bank_a'.*idle-in-transaction"), atomic():
        start_idling()
        add("default")
        pass_time(TIMEOUT_S + 1)
        add("default")

    assert visible(*BOTH) == [100, 100]


def test_deferred_check_may_outlast_the_time_limit_of_the_commit(settings):
    set_time_limit(settings, 2)
    execute(
        "default",
        """CREATE FUNCTION slow_check() RETURNS trigger LANGUAGE plpgsql
            AS 'BEGIN PERFORM pg_sleep(7); RETURN NULL; END'""",
    )
    try:
        execute(
            "default",
            """CREATE CONSTRAINT TRIGGER slow AFTER UPDATE ON ledger INITIALLY DEFERRED
                FOR EACH ROW EXECUTE FUNCTION slow_check()""",
        )
        with atomic():
            add(*BOTH)
    finally:
        execute("default", "DROP FUNCTION slow_check CASCADE")

    assert visible(*BOTH) == [101, 101]
