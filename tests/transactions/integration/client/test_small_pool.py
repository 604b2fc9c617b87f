"""With one connection in Django's pool, no part of a transaction waits for a second one."""

import pytest
from django.db import connections

from coordination import distributed_transaction, participant
from coordination.transactions.core.batching import VoteBatchSize
from coordination.transactions.execution import worker, worker_batch
from tests.support.databases import ALIASES, WITH_LEDGERS
from tests.support.transactions import ledger

pytestmark = WITH_LEDGERS

BACKEND = "SELECT pg_backend_pid()"


@pytest.fixture(autouse=True)
def pools_of_one(ledgers, monkeypatch):
    connections.close_all()
    for using in ALIASES:
        settings = connections[using].settings_dict
        monkeypatch.setitem(settings, "CONN_MAX_AGE", 0)
        monkeypatch.setitem(settings["OPTIONS"], "pool", {"min_size": 1, "timeout": 5})
        connections[using].close_pool()  # Django would reuse a pool that an earlier test left
    yield
    for using in ALIASES:
        connections[using].close()
        connections[using].close_pool()
    monkeypatch.undo()


@participant("test.small.nest")
def nest(ctx):
    ledger.add(ctx, using="default", cents=ledger.amount("bank_a"))
    with distributed_transaction("inner") as inner:
        inner.enlist("test.b.add", cents=1)


@participant("bank.small.add", using="bank_a")
def add(ctx):
    ledger.add(ctx, using="bank_a", cents=1)


@participant("bank.small.agree", using="bank_b")
def agree(ctx):
    pass


def test_connection_returns_to_the_pool_after_a_transaction():
    before = ledger.execute("default", BACKEND)
    with distributed_transaction("move") as tx:
        tx.enlist("test.a.add", cents=-1)
        tx.enlist("test.b.add", cents=1)

    connections["default"].close()  # the end of the branches is still being recorded

    assert ledger.execute("default", BACKEND) == before


def test_body_reads_another_database_and_enlists_more():
    with distributed_transaction("outer", deadline=60) as tx:
        tx.enlist("test.a.add", cents=-1)
        tx.enlist("test.small.nest")

    assert [ledger.amount(using) for using in ALIASES] == [200, 99, 101]


def test_batch_votes_while_its_next_body_waits_for_a_row(monkeypatch):
    monkeypatch.setattr(worker_batch.WorkerBatch, "vote_batch", VoteBatchSize(size=16))
    monkeypatch.setattr(worker_batch, "HAND_OFF_AFTER_S", 60)
    monkeypatch.setattr(worker_batch, "VOTES_WAIT_S", 0.5)
    monkeypatch.setattr(worker_batch, "STALLED_AFTER_S", 0.5)
    both = [distributed_transaction("add", wait=False, deadline=20) for _ in range(2)]
    for tx in both:
        tx.enlist("bank.small.add")
        tx.enlist("bank.small.agree")
        tx.submit()

    worker.prepare(both[0].gid, [1, 2], [(both[1].gid, [1, 2])])

    assert [tx.result(wait=0) for tx in both] == ["committed"] * 2
    assert ledger.amount("bank_a") == 102
