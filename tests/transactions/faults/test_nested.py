"""After any crash, a nested transaction ends once, together with the outer one."""

import threading
from collections.abc import Iterator
from functools import partial
from pathlib import Path

import pytest
from django.db import connections

from config.servers import Servers
from coordination import distributed_transaction, failpoints, participant
from coordination.exceptions import TransactionAborted
from coordination.transactions.api import DistributedTransaction
from coordination.transactions.participants.context import Context
from coordination.transactions.stores.tables import Branch, Transaction
from tests.support.databases import ALIASES
from tests.support.threads import disconnected
from tests.support.transactions import broker
from tests.support.transactions.crashes.step_faults import Restart, behind_a_proxy, killed
from tests.support.transactions.ledger import amount, execute, prepared
from tests.support.transactions.orders import TO_B, TO_HOME
from tests.support.transactions.saga_runs import (
    EXPIRED,
    by_workers,
    deliver,
    sweep_until_it_ended,
    taken,
)
from tests.support.transactions.saga_steps import hooks
from tests.support.waiting import until

pytestmark = pytest.mark.django_db(transaction=True, databases=ALIASES)

POINTS = (
    "at once",
    "branch.enlist.before",
    "branch.enlist.after",
    "branch.prepare.before",
    "branch.prepare.after",
    "branch.vote.before",
    "branch.vote.after",
    "branch.finish.before",
    "branch.ack.before",
)


@pytest.fixture(autouse=True)
def _no_hooks(ledgers: None) -> Iterator[None]:
    hooks.clear()
    yield
    hooks.clear()
    broker.clear()


def order(using: str = "bank_a") -> DistributedTransaction:
    parts = [TO_B, TO_HOME if using == "bank_a" else ("test.a.add", {"cents": 10})]
    tx = distributed_transaction("order", deadline=60)
    tx.enlist(f"test.order.{using}", parts=parts, cents=20)
    return tx


def assert_whole(row: Transaction, using: str = "bank_a") -> None:
    expected = dict.fromkeys(ALIASES, 110) | {using: 80}
    if row.outcome == "aborted":
        expected = dict.fromkeys(ALIASES, 100)
    assert {alias: amount(alias) for alias in ALIASES} == expected
    assert (row.heuristic, [prepared(alias) for alias in ALIASES]) == ("", [[], [], []])


@pytest.mark.cases(ci=1)
@pytest.mark.parametrize("using", ["bank_a", "default"])
@pytest.mark.parametrize("point", POINTS)
def test_caller_killed_while_nesting_only_delays_the_transaction(
    point: str, using: str, tmp_path: Path
) -> None:
    tx = order(using)

    killed(tx.submit, tmp_path, "order", point)
    row = sweep_until_it_ended(tx.gid)

    assert (row.outcome, Branch.objects.count()) == ("committed", 3)
    assert_whole(row, using)


@pytest.mark.cases(ci=1)
@pytest.mark.parametrize("point", POINTS[1:6])
def test_killed_nested_transaction_rolls_back_after_the_deadline(
    point: str, tmp_path: Path
) -> None:
    tx = order()

    killed(tx.submit, tmp_path, "order", point)
    execute("default", EXPIRED)
    row = sweep_until_it_ended(tx.gid)

    assert row.outcome == "aborted"
    assert_whole(row)


@pytest.mark.cases(ci=1)
@pytest.mark.parametrize("point", POINTS[:7])
def test_killed_worker_is_recovered_by_redelivery(point: str, tmp_path: Path) -> None:
    with by_workers(participants="test.*"):
        tx = order()
        tx.submit()
        (message,) = taken()
        killed(partial(deliver, [message]), tmp_path, "order", point)
        deliver([message, message])
        row = sweep_until_it_ended(tx.gid)

    assert row.outcome == "committed"
    assert_whole(row)


@pytest.mark.cases(ci=1)
@pytest.mark.parametrize("other", ["less", "more"])
def test_body_that_enlists_different_work_on_retry_votes_no(other: str, tmp_path: Path) -> None:
    tx = order()
    killed(tx.submit, tmp_path, "order", "branch.enlist.after")

    def more() -> None:
        with distributed_transaction("more") as tx:
            tx.enlist("test.b.hold", cents=1)

    hooks["idle" if other == "less" else "order"] = more
    row = sweep_until_it_ended(tx.gid)

    assert (row.outcome, "must enlist the same" in row.reason) == ("aborted", True)
    assert_whole(row)


def test_body_that_enlists_different_work_on_an_inline_retry_votes_no(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """The connection is lost after the nested branches are stored, but before the body's work
    is.
    """
    ran: list[int] = []

    @participant("test.nested.fickle", using="bank_a")
    def fickle(ctx: Context) -> None:
        execute("bank_a", "UPDATE ledger SET amount = amount + 1")
        ran.append(connections["bank_a"].connection.info.backend_pid)
        if len(ran) == 1:
            with distributed_transaction("more") as more:
                more.enlist("test.b.add", cents=50)

    def cut_off() -> None:
        until((tmp_path / "branch.prepare.before.fired").exists, "it is to be prepared")
        execute("bank_b", "SELECT pg_terminate_backend(%s, 5000)", ran[0])

    (tmp_path / "branch.prepare.before.arm").write_text('{"action": "pause", "ms": 1500}')
    monkeypatch.setattr(failpoints, "_directory", str(tmp_path))
    cutting = threading.Thread(target=disconnected, args=(cut_off,))
    cutting.start()
    with (
        pytest.raises(TransactionAborted, match="must enlist the same"),
        distributed_transaction("order") as tx,
    ):
        tx.enlist("test.nested.fickle")
        tx.enlist("test.home.add", cents=1)
    cutting.join(20)

    assert len(ran) == 2
    assert_whole(sweep_until_it_ended(tx.gid))


def test_lost_enlist_reply_is_retried_without_duplicates() -> None:
    with behind_a_proxy("default") as proxy:
        hooks["order"] = lambda: hooks.pop("order") and proxy.lose_the_next_reply()
        tx = order()
        tx.submit()
        assert proxy.lost.is_set()
        row = sweep_until_it_ended(tx.gid)

    assert (row.outcome, Branch.objects.count()) == ("committed", 3)
    assert_whole(row)


def test_postgresql_restart_while_nesting_only_delays_the_transaction(servers: Servers) -> None:
    tx = order()
    restart = hooks["order"] = Restart(servers, "order")

    tx.submit()
    assert restart.error is None
    row = sweep_until_it_ended(tx.gid)
    connections.close_all()  # the restart broke some of this process's connections

    assert row.outcome == "committed", row.reason
    assert_whole(row)
