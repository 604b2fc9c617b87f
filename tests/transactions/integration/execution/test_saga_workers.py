"""Sagas whose steps run in workers, including those of another project."""

from collections.abc import Iterator
from typing import Any

import pytest

from coordination import distributed_transaction
from coordination.transactions.stores.tables import Branch, Transaction
from tests.support.databases import ALIASES
from tests.support.transactions import broker, saga_steps
from tests.support.transactions.saga_runs import (
    EXPIRED,
    assert_all_or_nothing,
    by_workers,
    deliver,
    enlist_pivot,
    enlist_three,
    sweep_until_it_ended,
    taken,
    work_off,
)
from tests.support.transactions.saga_steps import hooks, journal

pytestmark = pytest.mark.django_db(transaction=True, databases=ALIASES)


@pytest.fixture(autouse=True)
def _journals(transactional_db: None) -> Iterator[None]:
    broker.clear()
    with saga_steps.journals():
        yield
    broker.clear()


def saga(**options: Any) -> Any:
    return distributed_transaction("order", protocol="saga", wait=False, **options)


def test_one_worker_runs_consecutive_steps_of_its_node() -> None:
    with by_workers():
        tx = saga()
        enlist_three(tx)
        tx.submit()
        messages = taken()
        deliver(messages)

        assert messages == [("bank.prepare", {"gid": tx.gid, "seqs": [1]})]
        assert taken() == []
    assert_all_or_nothing(Transaction.objects.get(gid=tx.gid))


def test_parallel_steps_go_to_separate_workers_if_messages_are_split() -> None:
    with by_workers(branches_per_message=1):
        tx = saga()
        first = tx.enlist("test.saga.a", step="1", cents=-10)
        tx.enlist("test.saga.b", after=[first], step="2", cents=4)
        tx.enlist("test.saga.home", after=[first], step="3", cents=6)
        tx.submit()
        deliver(taken())

        assert taken() == [("bank.prepare", {"gid": tx.gid, "seqs": [3]})]
        assert journal() == ["action 1", "action 2"]


def test_only_steps_without_predecessors_are_requested_first() -> None:
    with by_workers():
        tx = saga()
        tx.enlist("test.saga.a", step="1", cents=-10)
        tx.enlist("test.saga.b", step="2", cents=4)
        tx.enlist("test.saga.home", after=[], step="3", cents=6)
        tx.submit()

        assert taken() == [("bank.prepare", {"gid": tx.gid, "seqs": [1, 3]})]


def test_prepare_overtaken_by_the_abort_compensates_nothing_out_of_order() -> None:
    def fails() -> None:
        raise RuntimeError("not today")

    hooks["2.compensate"] = fails
    with by_workers():
        tx = saga()
        enlist_three(tx, refuse=True)
        tx.submit()
        messages = taken()
        deliver(messages)
        deliver(messages)  # step 1 is requested again while step 2 awaits its compensation

        assert journal() == ["action 1", "action 2"]
        hooks.clear()
        assert_all_or_nothing(sweep_until_it_ended(tx.gid))


def test_a_compensation_that_fails_is_shown_and_tried_until_it_succeeds() -> None:
    def fails() -> None:
        raise RuntimeError("not today")

    hooks["2.compensate"] = fails
    tx = saga()
    enlist_three(tx, refuse=True)
    tx.submit()
    for _ in range(3):
        with pytest.raises(AssertionError):
            sweep_until_it_ended(tx.gid)
    waiting = Branch.objects.get(transaction=tx.gid, seq=2)

    assert "not today" in waiting.last_error
    assert waiting.attempts > 10
    assert journal() == ["action 1", "action 2"]
    hooks.clear()
    assert_all_or_nothing(sweep_until_it_ended(tx.gid))


@pytest.mark.parametrize("enlist", [enlist_three, enlist_pivot])
def test_a_saga_whose_deadline_passes_is_undone(enlist: Any) -> None:
    def fails() -> None:
        raise SystemExit  # the worker dies

    hooks["2.action"] = fails
    with by_workers():
        tx = saga()
        enlist(tx)
        tx.submit()
        with pytest.raises(SystemExit):
            deliver(taken())
        hooks.clear()
        saga_steps.execute("default", EXPIRED)
        row = sweep_until_it_ended(tx.gid)

    assert row.outcome == "aborted"
    assert "deadline" in row.reason
    assert_all_or_nothing(row)


def test_cancel_compensates_the_saga_until_the_pivot_is_requested() -> None:
    with by_workers():
        tx = saga()
        enlist_pivot(tx)
        tx.submit()
        assert tx.cancel() == "aborted"
        work_off()
    assert journal() == []

    with by_workers(branches_per_message=1):
        tx = saga()
        tx.enlist("test.saga.ship_b", pivot=True, step="1", cents=4)
        tx.submit()
        assert tx.cancel() is None  # only the pivot's vote can decide now
        work_off()
    assert tx.result() == "committed"
