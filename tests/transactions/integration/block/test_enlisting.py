"""Participants that join a block, and writes in the block of `distributed_transaction`."""

import re
import threading
from contextlib import contextmanager, nullcontext, suppress

import pytest
from django.db import transaction

from coordination import (
    InvalidArgument,
    TransactionAborted,
    counter,
    distributed_atomic,
    distributed_transaction,
    participant,
    queue,
)
from coordination.connections.django_db.pipeline import Pipeline
from coordination.transactions.block import commit
from coordination.transactions.stores.backends import store
from tests.support.testing.case_transactions import as_test_case
from tests.support.transactions import broker
from tests.support.transactions.block.writes import (
    add,
    assert_audited,
    closing,
    four_ledgers,
    visible,
)
from tests.support.transactions.branch_modes import LITE
from tests.support.transactions.ledger import amount
from tests.support.transactions.saga_runs import by_workers, sweep_until_it_ended, work_off
from tests.support.waiting import until

__all__ = ["four_ledgers"]
pytestmark = [
    pytest.mark.django_db(transaction=True, databases="__all__"),
    pytest.mark.cases(oldest=1),
]

BOTH = ("default", "bank_a")


@contextmanager
def in_a_worker():
    def work():
        until(lambda: broker.messages("bank.prepare"))
        closing(work_off)

    with by_workers(participants="test.b.*"):
        worker = threading.Thread(target=work)
        worker.start()
        try:
            yield
        finally:
            worker.join()


@pytest.mark.cases(ci=3)
@pytest.mark.parametrize("where", [nullcontext, in_a_worker])
@pytest.mark.parametrize("written", [(), ("default",), BOTH, (LITE,), (LITE, "default")], ids=str)
@pytest.mark.parametrize("commits", [True, False])
def test_participant_shares_the_outcome(where, written, commits):
    outcome = nullcontext() if commits else pytest.raises(TransactionAborted, match="funds")
    with where():
        with outcome, distributed_atomic(*BOTH, LITE) as tx:
            amount("default")
            add(*written)
            tx.enlist("test.b.add", cents=1 if commits else -101)

        assert {*visible(*written, "bank_b")} == {100 + commits}
    sweep_until_it_ended(tx.gid)
    assert_audited()


@pytest.fixture
def steps(monkeypatch):
    """Return a list that receives the main step of each request that this thread sends."""
    steps, send, caller = [], Pipeline.send, threading.current_thread()
    step = re.compile(r"concord_(begin|await_votes|snapshots|seal|vote|finish)|COMMIT PREPARED")

    def noting(self, connection, statements, **options):
        if threading.current_thread() is caller:
            sql = " ".join(statement.sql for statement in statements)
            steps.append(found[0] if (found := step.search(sql)) else sql)
        return send(self, connection, statements, **options)

    monkeypatch.setattr(Pipeline, "send", noting)
    monkeypatch.setattr(commit, "VOTE_WAIT_MS", 60_000)
    return steps


def test_block_reads_a_workers_vote_once_and_nothing_after_its_decision(steps):
    with in_a_worker(), distributed_atomic("default") as tx:
        add("default")
        tx.enlist("test.b.add", cents=1)

    assert steps[steps.index("concord_begin") :] == [
        "concord_begin",
        "concord_await_votes",
        "concord_seal",
        "concord_vote",
        "COMMIT PREPARED",
        "COMMIT PREPARED",
        "concord_finish",
    ]
    assert store().status(tx.gid).ended
    assert_audited()


@pytest.mark.parametrize("pool", [2], indirect=True)
def test_waiting_block_leaves_a_poolers_last_session_to_the_worker(pool, steps):
    with in_a_worker(), distributed_atomic("default") as tx:
        add("default")
        tx.enlist("test.b.add", cents=1)

    assert "concord_await_votes" not in steps
    assert visible("default", "bank_b") == [101, 101]


@contextmanager
def in_a_test_case():
    with as_test_case(*BOTH, "bank_b"):
        yield
    assert visible(*BOTH, "bank_b") == [100, 100, 100]


@pytest.mark.parametrize("where", [nullcontext, in_a_worker, in_a_test_case])
@pytest.mark.parametrize("cents", [7, -101])
def test_results_flow_between_the_steps_of_a_block(where, cents):
    @participant("test.b.price", using="bank_b")
    def price(ctx):
        add("bank_b")
        return {"cents": cents}

    commits = cents > 0
    outcome = nullcontext() if commits else pytest.raises(TransactionAborted, match="funds")
    with where():
        with outcome, distributed_atomic("default") as tx:
            add("default")
            quote = tx.enlist(price)
            tx.enlist("test.a.add", cents=quote["cents"])
            tx.add(tx.gid, 1)

        assert [*map(amount, (*BOTH, "bank_b"))] == ([101, 107, 101] if commits else [100] * 3)
        assert counter(tx.gid).get() == commits
        assert not commits or quote.result() == {"cents": 7}


def test_tcc_and_other_stores_finish_before_the_block_returns():
    with distributed_atomic(*BOTH) as tx:
        add(*BOTH)
        tx.enlist("test.b.hold", cents=5)
        tx.publish(tx.gid, "hello")
        tx.add(tx.gid, 2)

    assert (queue(tx.gid).stats().ready, counter(tx.gid).get()) == (1, 2)
    assert_audited()


def test_participant_may_begin_a_nested_transaction():
    @participant("test.nesting", using="bank_b")
    def nesting(ctx):
        with distributed_transaction("inner") as inner:
            inner.enlist("test.a.add", cents=1)

    with distributed_atomic("default") as tx:
        add("default")
        tx.enlist("test.nesting")

    assert visible(*BOTH) == [101, 101]
    assert_audited()


@pytest.mark.parametrize("savepoint", [distributed_atomic(*BOTH), transaction.atomic("bank_a")])
def test_savepoint_undoes_what_was_enlisted_in_it(savepoint):
    with distributed_atomic(*BOTH) as tx:
        with savepoint:
            tx.add(tx.gid, 1)
        with suppress(ValueError), savepoint:
            tx.add(tx.gid, 10)
            tx.enlist("test.b.add", cents=10)
            raise ValueError
        tx.enlist("test.b.add", cents=1)

    assert (counter(tx.gid).get(), visible("bank_b")) == (1, [101])


def test_participant_that_no_worker_runs_aborts_the_block():
    with by_workers(participants="test.b.*"), pytest.raises(TransactionAborted, match="deadline"):
        with distributed_atomic(*BOTH, deadline=1) as tx:
            add(*BOTH)
            tx.enlist("test.b.add", cents=1)

    assert visible(*BOTH) == [100, 100]


def test_last_resource_and_late_calls_are_refused():
    with distributed_atomic(*BOTH) as tx, pytest.raises(InvalidArgument, match="Add database"):
        tx.enlist("test.till.move", cents=1)
    with pytest.raises(InvalidArgument, match="has ended"):
        tx.enlist("test.b.add", cents=1)
