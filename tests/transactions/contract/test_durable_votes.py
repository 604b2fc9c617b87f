"""A vote or an outcome on which other work depends is committed synchronously.

Paxos Commit is left out, because its votes are durable in their registers.
"""

from contextlib import contextmanager
from dataclasses import replace

import pytest
from django.db import connection, transaction

from coordination.transactions.core.types import BranchBallot, Form, Outcome, Protocol, Vote
from tests.support.databases import ALIASES
from tests.support.transactions import rows

pytestmark = [
    pytest.mark.django_db(transaction=True, databases=ALIASES),
    pytest.mark.cases(quick=1),
]

PROTOCOLS = [protocol for protocol in Protocol if protocol is not Protocol.PAXOS]


@contextmanager
def assert_durable():
    with transaction.atomic(), connection.cursor() as cursor:
        cursor.execute("SET LOCAL synchronous_commit = on")
        yield
        cursor.execute("SHOW synchronous_commit")
        assert cursor.fetchone() == ("on",)


def begin(protocol):
    gid = rows.new_gid()
    last_form = Form.PIVOT if protocol.is_ordered else Form.PREPARE
    rows.store().begin(replace(rows.new(gid, [Form.PREPARE, last_form]), protocol=protocol))
    return gid


def cast(gid, seq, vote):
    ballots = [BranchBallot(seq=seq, vote=vote)]
    statement = rows.store().vote_statement(gid, ballots, must_decide=False, by=rows.BY)
    with connection.cursor() as cursor:
        cursor.execute(statement.sql, statement.params)


@pytest.mark.parametrize("protocol", [Protocol.SAGA, Protocol.LAST_RESOURCE])
def test_vote_that_lets_the_next_branch_start_is_durable(protocol):
    gid = begin(protocol)
    with assert_durable():
        cast(gid, 1, Vote.YES)
    assert rows.row(gid).pending == 1


@pytest.mark.guarantee(name="atomic-commit")
@pytest.mark.cases(quick="all")
@pytest.mark.parametrize("protocol", PROTOCOLS)
def test_last_yes_vote_is_durable(protocol):
    gid = begin(protocol)
    cast(gid, 1, Vote.YES)
    with assert_durable():
        cast(gid, 2, Vote.YES)
    assert rows.row(gid).pending == 0


@pytest.mark.parametrize("protocol", PROTOCOLS)
def test_no_vote_is_durable(protocol):
    gid = begin(protocol)
    with assert_durable():
        cast(gid, 1, Vote.NO)
    assert rows.row(gid).outcome == Outcome.ABORTED


@pytest.mark.parametrize("protocol", PROTOCOLS)
def test_decision_is_durable(protocol):
    gid = begin(protocol)
    with assert_durable(), connection.cursor() as cursor:
        cursor.execute(
            "SELECT concord_decide(p_gid => %s, p_outcome => 'aborted', p_reason => 'timed out', "
            "p_force => false, p_patience_ms => 2000, p_by => %s, p_held => false)",
            (gid, rows.BY),
        )
    assert rows.row(gid).outcome == Outcome.ABORTED
