"""Bodies that wait for a row that another branch of their own transaction has locked."""

import threading
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor

import pytest
from django.db import connections, transaction

from coordination import TCC, distributed_transaction, participant
from coordination.exceptions import TransactionAborted
from coordination.transactions.branches import self_deadlock
from coordination.transactions.core.types import BranchWork
from coordination.transactions.execution import worker
from coordination.transactions.participants.context import Context
from tests.support.databases import ALIASES
from tests.support.threads import disconnected
from tests.support.transactions import ledger
from tests.support.transactions.recovery import begun, row
from tests.support.transactions.saga_steps import hooks
from tests.support.waiting import until

pytestmark = pytest.mark.django_db(transaction=True, databases=ALIASES)

HELD = r"a row that test\.b\.add, branch 1 of the same transaction, keeps locked until the decision"
DEADLINE_S = 60
END_LOOKS = """
SELECT pg_terminate_backend(pid, 5000) FROM pg_stat_activity
WHERE starts_with(query, 'SELECT pg_sleep(60)')"""
WAITING = "SELECT count(*) FROM pg_locks WHERE NOT granted"


@participant("test.blocked.impatient", using="bank_b")
def impatient(ctx: Context) -> None:
    ledger.execute("bank_b", "SET LOCAL lock_timeout = '50ms'")
    ledger.add(ctx, using="bank_b", cents=1)


class Impatient(TCC):
    name = "test.blocked.impatient-tcc"
    using = "bank_b"
    external = False

    def reserve(self, ctx: Context) -> None:
        impatient(ctx)

    confirm = cancel = reserve


@participant("test.blocked.behind", using="bank_b")
def behind(ctx: Context, row: int) -> None:
    hooks["others"]()
    ledger.execute("bank_b", "UPDATE ledger SET amount = amount + 1 WHERE id = %s", row)


@pytest.fixture(autouse=True)
def _no_hooks(ledgers: None) -> Iterator[None]:
    yield
    hooks.clear()


@pytest.mark.cases(ci=1)
@pytest.mark.parametrize("second", ["test.b.add", "test.b.hold"])
@pytest.mark.parametrize("protocol", ["2pc", "saga"])
def test_second_branch_on_one_row_votes_no_and_names_the_first(second: str, protocol: str) -> None:
    with pytest.raises(TransactionAborted, match=HELD):
        with distributed_transaction("twice", protocol=protocol, deadline=DEADLINE_S) as tx:
            tx.enlist("test.b.add", cents=1)
            tx.enlist(second, cents=2)

    assert ledger.amount("bank_b") == 100


@pytest.mark.parametrize("messages", [[[1, 2]], [[1], [2]]], ids=["one", "two"])
def test_self_deadlock_is_detected_in_workers(messages: list[list[int]]) -> None:
    gid = begun([("test.b.add", {"cents": 1}), ("test.b.add", {"cents": 2})])

    for seqs in messages:
        worker.prepare(gid, seqs)

    assert HELD.replace("\\", "") in row(gid).reason
    assert ledger.amount("bank_b") == 100


def test_self_deadlock_is_detected_behind_other_waiters() -> None:
    with ThreadPoolExecutor(1) as others:

        def wait() -> None:
            change = "UPDATE ledger SET amount = amount + 10"
            others.submit(disconnected, lambda: ledger.execute("bank_b", change))
            until(lambda: ledger.execute("default", WAITING) == [(1,)], "another waits")

        hooks["others"] = wait
        with pytest.raises(TransactionAborted, match=HELD):
            with distributed_transaction("twice", deadline=DEADLINE_S) as tx:
                tx.enlist("test.b.add", cents=1)
                tx.enlist("test.blocked.behind", row=1)

    assert ledger.amount("bank_b") == 110


def test_self_deadlock_is_detected_with_an_exhausted_pool(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    connection = connections["bank_b"]
    connection.close()
    monkeypatch.setitem(connection.settings_dict, "CONN_MAX_AGE", 0)
    monkeypatch.setitem(connection.settings_dict["OPTIONS"], "pool", {"min_size": 1, "max_size": 1})
    try:
        with pytest.raises(TransactionAborted, match=HELD):
            with distributed_transaction("twice", deadline=5) as tx:
                tx.enlist("test.b.add", cents=1)
                tx.enlist("test.b.add", cents=2)
    finally:
        connection.close()
        connection.close_pool()  # type: ignore[attr-defined]
        monkeypatch.undo()  # otherwise the teardown of `ledgers` opens a new pool and leaks it


def test_hanging_deadlock_check_times_out(monkeypatch: pytest.MonkeyPatch) -> None:
    """PgBouncer accepts every client, and queues the query if it has no server connection."""
    monkeypatch.setattr(self_deadlock, "CANCEL", "SELECT pg_sleep(60), %s, %s")
    hooks["others"] = lambda: ledger.execute("bank_b", "SELECT pg_sleep(1)")
    with distributed_transaction("other-rows", deadline=20) as tx:
        tx.enlist("test.b.add", cents=1)
        tx.enlist("test.blocked.behind", row=2)

    assert ledger.amount("bank_b") == 101
    ledger.execute("bank_b", END_LOOKS)


def test_wait_for_another_transaction_is_not_cancelled(monkeypatch: pytest.MonkeyPatch) -> None:
    looks, has_it, looked = (
        self_deadlock._cancel_if_deadlocked,
        threading.Event(),
        threading.Event(),
    )

    def look(work: BranchWork, context: Context) -> None:
        looks(work, context)
        looked.set()

    def hold() -> None:
        with transaction.atomic(using="bank_b"):
            ledger.execute("bank_b", "UPDATE ledger SET amount = 5 WHERE id = 2")
            has_it.set()
            assert looked.wait(30)

    monkeypatch.setattr(self_deadlock, "_cancel_if_deadlocked", look)
    ledger.execute("bank_b", "INSERT INTO ledger VALUES (2, 0)")
    with ThreadPoolExecutor(1) as others:
        others.submit(disconnected, hold)
        hooks["others"] = lambda: assert_that(has_it.wait(30))
        with distributed_transaction("other-rows", deadline=DEADLINE_S) as tx:
            tx.enlist("test.b.add", cents=1)
            tx.enlist("test.blocked.behind", row=2)

    assert ledger.execute("bank_b", "SELECT amount FROM ledger ORDER BY id") == [(101,), (6,)]


def assert_that(value: bool) -> None:
    assert value


@pytest.mark.parametrize("name", ["test.blocked.impatient", "test.blocked.impatient-tcc"])
def test_short_lock_timeout_still_gets_the_hint(name: str) -> None:
    with pytest.raises(TransactionAborted, match="let one participant make all changes to a row"):
        with distributed_transaction("twice") as tx:
            tx.enlist("test.b.add", cents=1)
            tx.enlist(name)

    assert ledger.amount("bank_b") == 100
