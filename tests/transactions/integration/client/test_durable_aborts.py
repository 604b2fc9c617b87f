"""A caller learns of an abort only once it is durable, and with the database's own reason."""

import pytest
from django.db import connections, transaction
from django.db.transaction import TransactionManagementError

from coordination import distributed_transaction, participant
from coordination.connections.django_db import database
from coordination.connections.django_db.database import Statement
from coordination.exceptions import TransactionAborted
from coordination.transactions import operations, task_handlers
from tests.support.databases import ALIASES, WITH_LEDGERS
from tests.support.threads import at_once
from tests.support.transactions import ledger

pytestmark = WITH_LEDGERS


@participant("test.refused.duplicate", using="bank_a")
def insert_duplicate(ctx):
    ledger.execute("bank_a", "INSERT INTO ledger VALUES (2, 100)")


def committed_outcome(gid):
    """Read the outcome on another connection, which sees only what is committed."""
    other = connections.create_connection("default")
    try:
        with other.cursor() as cursor:
            cursor.execute("SELECT outcome FROM concord_transaction WHERE gid = %s", [gid])
            return cursor.fetchone()[0]
    finally:
        other.close()


def test_deferred_constraint_beside_a_last_agent_aborts_with_its_reason():
    ledger.execute("bank_a", "ALTER TABLE ledger ADD UNIQUE (amount) DEFERRABLE INITIALLY DEFERRED")

    with pytest.raises(TransactionAborted, match="violates unique constraint"):
        with distributed_transaction("checkout") as tx:
            tx.enlist("test.refused.duplicate")
            tx.enlist("test.home.add", cents=5)

    assert committed_outcome(tx.gid) == "aborted"
    assert [ledger.amount(using) for using in ALIASES] == [100, 100, 100]


def test_statement_that_needs_its_own_transaction_is_rejected_inside_atomic():
    with transaction.atomic():
        ledger.execute("default", "UPDATE ledger SET amount = 7")
        with pytest.raises(TransactionManagementError, match="needs its own transaction"):
            database.start(
                "default", Statement("UPDATE ledger SET amount = 8"), own_transaction=True
            )

    assert ledger.amount("default") == 7


@participant("bank.refused.idle", using="bank_a")
def idle(ctx):
    pass


def submit_to_workers():
    with distributed_transaction("checkout", wait=False, deadline=60) as tx:
        tx.enlist("bank.refused.idle")
        tx.enlist("test.b.add", cents=1)
    return tx


@pytest.mark.parametrize(
    "abort",
    [
        lambda tx: tx.cancel(),
        lambda tx: task_handlers.cancel_transaction(tx.gid)["outcome"],
        lambda tx: (
            operations.resolve(
                tx.gid, outcome="aborted", actor="ada", reason="stuck all day"
            ).outcome
        ),
    ],
    ids=["cancel", "task", "operator"],
)
def test_abort_inside_atomic_survives_the_rollback_of_that_block(abort):
    tx = submit_to_workers()

    with transaction.atomic():
        ledger.execute("default", "UPDATE ledger SET amount = 7")
        assert abort(tx) == "aborted"
        assert committed_outcome(tx.gid) == "aborted"
        transaction.set_rollback(True)

    assert (committed_outcome(tx.gid), ledger.amount("default")) == ("aborted", 100)


def test_result_inside_an_older_snapshot_sees_the_decision():
    tx = submit_to_workers()

    with transaction.atomic():
        ledger.execute("default", "SET TRANSACTION ISOLATION LEVEL REPEATABLE READ")
        ledger.amount("default")
        at_once(tx.cancel)

        assert tx.result(wait=0) == "aborted"
