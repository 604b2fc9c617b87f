"""A block that has lost a session raises OperationalError, whatever its code has caught."""

from contextlib import suppress
from functools import partial

import pytest
from django.db import OperationalError, connections
from django.db.transaction import atomic

from coordination import OutcomeUnknown
from coordination.connections.django_db import held_session
from coordination.transactions.block.databases import BlockDatabase
from coordination.transactions.block.prepared_branches import Waiter
from tests.support.transactions.block.writes import (
    add,
    elsewhere,
    four_ledgers,
    list_databases,
    visible,
)
from tests.support.transactions.ledger import ALIASES, amount, execute

__all__ = ["four_ledgers"]
pytestmark = [
    pytest.mark.django_db(transaction=True, databases="__all__"),
    pytest.mark.cases(oldest=1),
]

BOTH = ("default", "bank_a")


@pytest.fixture(autouse=True)
def _listed(four_ledgers, settings):
    list_databases(settings, *ALIASES)


def end_session(using):
    pid = connections[using].connection.info.backend_pid
    elsewhere(partial(execute, using, "SELECT pg_terminate_backend(%s, 5000)", pid))


def optional_step(named):
    with suppress(LookupError), atomic(named):
        add("bank_a")
        end_session("bank_a")
        raise LookupError


@pytest.mark.parametrize(
    ("outer", "inner", "written"),
    [
        ("default", "bank_a", "default"),
        ("default", "default", "default"),
        ("default", "bank_a", "bank_a"),
        ("bank_a", "bank_a", "bank_a"),
    ],
)
def test_own_exception_does_not_hide_the_loss(outer, inner, written):
    with pytest.raises(OperationalError, match="'bank_a'"), atomic(outer):
        add(written)
        optional_step(inner)

    assert visible(*BOTH) == [100, 100]


@pytest.mark.parametrize("using", BOTH)
def test_later_statement_raises_an_operational_error(using):
    with (
        pytest.raises(OperationalError),
        atomic(),
    ):
        add("default")
        optional_step("bank_a")
        amount(using)


def test_session_that_was_closed_before_the_block_is_replaced():
    amount("bank_a")
    held_session.end(connections["bank_a"])

    with atomic():
        add(*BOTH)

    assert visible(*BOTH) == [101, 101]


def test_wait_on_a_closed_connection_raises_an_operational_error():
    connections["bank_a"].close()

    with pytest.raises(OperationalError, match="closed"):
        Waiter(connections["bank_a"], is_fresh=False).prepared()


def test_block_that_only_read_is_not_told_of_committed_writes(monkeypatch):
    finish = BlockDatabase.finish

    def lose_and_finish(member, error):
        end_session(member.alias)
        finish(member, error)

    monkeypatch.setattr(BlockDatabase, "finish", lose_and_finish)

    with pytest.raises(OutcomeUnknown, match="The block changed no rows"), atomic():
        for using in BOTH:
            amount(using)
