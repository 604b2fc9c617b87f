"""Orphaned prepared transactions are finished as their register says, or left alone."""

import pytest
from django.db import connections

from coordination import distributed_transaction
from coordination.exceptions import TransactionAborted
from coordination.transactions.recovery import orphans
from coordination.transactions.stores.tables import Branch, Transaction
from tests.support.databases import WITH_LEDGERS
from tests.support.transactions import ledger

pytestmark = WITH_LEDGERS


def ended(*, cents: int = 1) -> str:
    """Return an ended transaction: committed, or aborted if the balance is too low."""
    tx = distributed_transaction("ended")
    try:
        with tx:
            tx.enlist("test.a.add", cents=cents)
            tx.enlist("test.b.add", cents=cents)
    except TransactionAborted:
        pass
    return tx.gid


def undecided() -> str:
    tx = distributed_transaction("open", wait=False, deadline=600)
    tx.enlist("bank.b.deposit", account=1, cents=1)
    tx.enlist("test.a.add", cents=1)
    tx.submit()
    return tx.gid


def prepare(branch: str) -> None:
    """Prepare a transaction under this id in bank_a, and abandon it."""
    ledger.execute("bank_a", "BEGIN")
    ledger.execute("bank_a", "INSERT INTO ledger VALUES (9, 9)")
    ledger.execute("bank_a", f"PREPARE TRANSACTION '{branch}'")
    assert connections["bank_a"].get_autocommit()


def left() -> list[str]:
    return ledger.prepared("bank_a")


@pytest.mark.parametrize(("cents", "kept"), [(1, [(9,)]), (-500, [])], ids=["commit", "abort"])
def test_orphan_of_an_ended_transaction_follows_the_register(
    cents: int, kept: list[tuple[int]]
) -> None:
    prepare(f"cc:{ended(cents=cents)}:1")

    assert orphans.sweep(min_age_s=0) == 1

    assert left() == []
    assert ledger.execute("bank_a", "SELECT amount FROM ledger WHERE id = 9") == kept


def test_undecided_branch_is_left_to_its_deadline() -> None:
    gid = undecided()

    assert orphans.sweep(min_age_s=0) == 0
    assert left() == [f"cc:{gid}:2"]


def test_orphan_scan_finishes_and_records_a_decided_branch() -> None:
    gid = undecided()
    Transaction.objects.filter(gid=gid).update(outcome="aborted")

    assert orphans.sweep(min_age_s=0) == 1

    branch = Branch.objects.get(transaction=gid, seq=2)
    assert (left(), branch.actual) == ([], "aborted")


def test_recently_prepared_branch_is_left_alone() -> None:
    prepare(f"cc:{ended()}:1")

    assert orphans.sweep(min_age_s=3_600) == 0
    assert len(left()) == 1


@pytest.mark.parametrize(
    "branch",
    [
        "cc:bank-00000000-0000000000000000:1",
        "cc:shop-00000000-0000000000000000:1",
        "cc:bank-is-a-prefix-00000000-0000000000000000:1",
        "cc:bank-nonsense",
        "somebody_elses",
    ],
)
def test_branch_without_a_row_or_of_another_node_is_never_touched(branch: str) -> None:
    prepare(branch)

    assert orphans.sweep(min_age_s=0) == 0
    assert left() == [branch]


def test_a_branch_number_that_the_transaction_does_not_have_is_never_touched() -> None:
    prepare(f"cc:{ended()}:7")

    assert orphans.sweep(min_age_s=0) == 0
    assert len(left()) == 1
