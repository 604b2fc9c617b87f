"""After any crash, the last resource's commit alone determines the outcome."""

from collections.abc import Iterator
from functools import partial
from pathlib import Path

import pytest
from django.db import connections

from config.servers import Servers
from coordination import distributed_transaction
from coordination.transactions.api import DistributedTransaction
from coordination.transactions.branches import idempotency_barrier
from coordination.transactions.stores.tables import Transaction
from tests.support.databases import ALIASES
from tests.support.observing.till import held, till
from tests.support.transactions import broker
from tests.support.transactions.crashes.step_faults import Restart, behind_a_proxy, killed
from tests.support.transactions.ledger import execute, prepared
from tests.support.transactions.saga_runs import (
    EXPIRED,
    by_workers,
    deliver,
    sweep_until_it_ended,
    taken,
)
from tests.support.transactions.saga_steps import hooks

pytestmark = pytest.mark.django_db(transaction=True, databases=ALIASES)

AFTER = (
    "branch.prepare.after",
    "branch.vote.before",
    "branch.vote.after",
    "branch.finish.before",
    "branch.finish.after",
    "branch.ack.before",
)


@pytest.fixture(autouse=True)
def _till(transactional_db: None, tmp_path: Path) -> Iterator[None]:
    broker.clear()
    with till(tmp_path):
        yield
    broker.clear()


def sale(*, refuse: bool = False) -> DistributedTransaction:
    tx = distributed_transaction("sale", deadline=60)
    tx.enlist("test.till.move", cents=-10, refuse=refuse)
    tx.enlist("test.a.add", cents=6)
    tx.enlist("test.b.add", cents=4)
    return tx


def assert_whole(row: Transaction) -> None:
    assert held() == ((90, 106, 104) if row.outcome == "committed" else (100, 100, 100))
    assert (row.heuristic, prepared("bank_a"), prepared("bank_b")) == ("", [], [])


@pytest.mark.cases(ci=5)
@pytest.mark.parametrize("point", ["at once", *AFTER])
@pytest.mark.parametrize("late", [False, True])
def test_caller_killed_around_the_last_commit_follows_that_commit(
    point: str, late: bool, tmp_path: Path
) -> None:
    tx = sale()

    killed(tx.submit, tmp_path, "till", point)
    if late:
        execute("default", EXPIRED)
    row = sweep_until_it_ended(tx.gid)

    assert row.outcome == ("aborted" if late and point == "at once" else "committed")
    assert_whole(row)


@pytest.mark.cases(ci=1)
@pytest.mark.parametrize("point", ["branch.vote.before", "branch.vote.after", "branch.ack.before"])
def test_caller_killed_after_last_resource_votes_no_rolls_back(point: str, tmp_path: Path) -> None:
    tx = sale(refuse=True)

    killed(tx.submit, tmp_path, "till", point)
    row = sweep_until_it_ended(tx.gid)

    assert row.outcome == "aborted"
    assert_whole(row)


@pytest.mark.cases(ci=1)
@pytest.mark.parametrize("point", ["at once", *AFTER[:4]])
def test_killed_worker_is_recovered_by_redelivery(point: str, tmp_path: Path) -> None:
    with by_workers(participants="test.*"):
        tx = sale()
        tx.submit()
        (message,) = taken()
        killed(partial(deliver, [message]), tmp_path, "till", point)
        deliver([message, message])
        row = sweep_until_it_ended(tx.gid)

    assert row.outcome == "committed"
    assert_whole(row)


def test_postgresql_restart_before_the_last_commit_only_delays_it(
    servers: Servers,
) -> None:
    tx = sale()
    restart = hooks["till"] = Restart(servers, "till")

    tx.submit()
    assert restart.error is None
    row = sweep_until_it_ended(tx.gid)
    connections.close_all()  # the restart broke some of this process's connections

    assert row.outcome == "committed", row.reason
    assert_whole(row)


def test_last_commit_with_a_lost_reply_is_not_repeated(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    with behind_a_proxy("bank_a") as proxy:
        kept = idempotency_barrier.BarrierRows.seal_reserve

        def lose_what_follows(rows: idempotency_barrier.BarrierRows, writes) -> None:
            kept(rows, writes)
            if hooks.pop("till", None) is not None:
                proxy.lose_the_next_reply()

        monkeypatch.setattr(idempotency_barrier.BarrierRows, "seal_reserve", lose_what_follows)
        hooks["till"] = lambda: None
        tx = distributed_transaction("sale", deadline=60)
        tx.enlist("test.safe.move", cents=-10)
        tx.enlist("test.b.add", cents=10)
        tx.submit()
        assert proxy.lost.is_set()
        row = sweep_until_it_ended(tx.gid)

    assert (row.outcome, row.heuristic, held()) == ("committed", "", (100, 90, 110))
