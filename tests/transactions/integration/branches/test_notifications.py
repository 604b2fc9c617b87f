"""A participant that only sends NOTIFY is not rolled back as read-only."""

import pytest
from django.db import connections

from coordination import distributed_transaction, participant
from coordination.exceptions import TransactionAborted
from coordination.transactions.stores.tables import Branch
from tests.support.databases import WITH_LEDGERS
from tests.support.transactions.ledger import amount, execute

pytestmark = WITH_LEDGERS


@participant("test.notify.bank_a", using="bank_a")
def in_bank(ctx, sql):
    execute("bank_a", sql)


@participant("test.notify.default")
def at_coordinator(ctx, sql):
    execute("default", sql)


def run(using, sql, *, is_alone=False):
    with distributed_transaction("announce", deadline=30) as tx:
        if not is_alone:
            tx.enlist("test.b.add", cents=1)
        tx.enlist(f"test.notify.{using}", sql=sql)
    return Branch.objects.get(transaction=tx.gid, using=using)


@pytest.mark.parametrize(
    "sql", ["NOTIFY orders", 'SELECT 1; notify\n"Orders"', "SELECT pg_catalog.pg_notify ('a', 'b')"]
)
def test_branch_that_must_prepare_votes_no(sql):
    with pytest.raises(TransactionAborted, match=r"cannot PREPARE .* NOTIFY .*after_commit"):
        run("bank_a", sql)

    assert amount("bank_b") == 100
    assert connections["bank_a"].execute_wrappers == []


@pytest.mark.parametrize(("using", "is_alone"), [("default", False), ("bank_a", True)])
def test_branch_whose_commit_decides_delivers_the_notification(using, is_alone):
    listener = connections[using].get_new_connection(connections[using].get_connection_params())
    with listener:
        listener.autocommit = True
        listener.execute("LISTEN orders")

        run(using, "NOTIFY orders, 'paid'", is_alone=is_alone)

        assert [each.payload for each in listener.notifies(timeout=30, stop_after=1)] == ["paid"]


@pytest.mark.parametrize(
    ("sql", "vote"),
    [('SELECT 1 AS "notify"', "read_only"), ("SELECT pg_notify('a', 'b') WHERE false", "yes")],
)
def test_statement_that_sends_no_notification_commits(sql, vote):
    assert run("bank_a", sql).vote == vote
    assert amount("bank_b") == 101
