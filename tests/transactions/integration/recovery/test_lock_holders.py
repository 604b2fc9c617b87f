"""The diagnosis of a branch that waits for a database lock names the lock's holder."""

from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager

import psycopg
import pytest
from django.db import connections

from coordination.transactions.branches import idempotency_barrier, self_deadlock
from coordination.transactions.core.types import Outcome
from coordination.transactions.diagnostics import stuck_transactions
from coordination.transactions.diagnostics.stuck_transactions import explain_transaction
from coordination.transactions.execution import action_runner, worker
from coordination.transactions.stores.backends import store
from tests.support.databases import WITH_LEDGERS
from tests.support.threads import disconnected
from tests.support.transactions import ledger
from tests.support.transactions.recovery import begun
from tests.support.waiting import until

pytestmark = WITH_LEDGERS
UPDATE = r"UPDATE ledger SET amount = 4711 WHERE 'it''s ada' NOT IN (E'\'ada', $x$ada$x$) -- ada"


@pytest.fixture
def holder(ledgers, monkeypatch):
    monkeypatch.setattr(stuck_transactions, "LOCK_WAIT_MS", 0)
    params = connections["bank_b"].get_connection_params() | {"application_name": "psql"}
    with psycopg.connect(**params, autocommit=True) as session:
        yield session


@contextmanager
def waiting_transactions(holder, count):
    waiters = "SELECT count(*) FROM pg_stat_activity WHERE datname = current_database() AND "
    waiters += "wait_event_type = 'Lock'"
    gids = [begun([("test.b.add", {"cents": 1})]) for _ in range(count)]
    with ThreadPoolExecutor() as pool:
        try:
            for gid in gids:
                pool.submit(disconnected, lambda gid=gid: worker.prepare(gid, [1]))
            until(lambda: ledger.execute("bank_b", waiters) == [(count,)])
            yield gids
        finally:
            holder.execute("ROLLBACK")
            ledger.sweep_prepared("bank_b")


def test_every_waiter_names_the_holder_and_not_the_waiter_before_it(holder):
    holder.execute("BEGIN")
    holder.execute(UPDATE)
    with waiting_transactions(holder, 2) as gids:
        sentences = [explain_transaction(gid).sentence for gid in gids]

    for sentence in sentences:
        assert f"session {holder.info.backend_pid} (application psql, user " in sentence
        assert "`UPDATE ledger SET amount = ? WHERE ? NOT IN (?, ?)`" in sentence
        assert sentence.count("pg_terminate_backend") == 1
        assert "worker" not in sentence


@pytest.mark.parametrize("statement", [UPDATE, "LOCK ledger"], ids=["row", "table"])
def test_prepared_holder_is_named(holder, statement):
    name = f"other{holder.info.backend_pid}"
    holder.execute(f"BEGIN; {statement}\n; PREPARE TRANSACTION '{name}'")
    with waiting_transactions(holder, 1) as (gid,):
        assert f"ROLLBACK PREPARED '{name}'" in explain_transaction(gid).sentence


def test_holder_is_named_between_attempts_until_its_transaction_ends(holder, monkeypatch):
    monkeypatch.setattr(self_deadlock, "HOLDER_AFTER_S", 0)
    monkeypatch.setattr(idempotency_barrier, "FINISH_LOCK_MS", 3_000)
    gid = begun([("test.b.hold", {"cents": 1}), ("test.a.add", {"cents": 1})])
    (work,) = store().claim(gid, [1])
    action_runner.record_votes(gid, action_runner.prepare_branch(work), quorum=None)
    store().decide(gid, Outcome.ABORTED, reason="", by="test")
    holder.execute(f"BEGIN; {UPDATE}")
    worker.finish(gid, [1])

    assert f"session {holder.info.backend_pid} " in explain_transaction(gid).who
    holder.execute("ROLLBACK; BEGIN")
    assert explain_transaction(gid).blocked == ()
