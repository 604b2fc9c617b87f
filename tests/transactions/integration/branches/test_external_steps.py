"""An abort undoes an external step that may have started, and never while it is running."""

import threading
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager

import pytest

from coordination import (
    InvalidArgument,
    TransactionAborted,
    distributed_atomic,
    distributed_transaction,
)
from coordination.base.observer.records import Violation
from coordination.transactions import operations
from coordination.transactions.branches import external_attempts
from coordination.transactions.observe.auditor import AtomicityAuditor
from coordination.transactions.stores.tables import Barrier, Branch
from tests.support.databases import ALIASES, WITH_LEDGERS
from tests.support.transactions.block.writes import assert_audited, closing
from tests.support.transactions.external_steps import (
    Authorize,
    Charge,
    Crash,
    commit,
    crash,
    decline,
    lose_reply,
    new_provider,
    provider,
    recover,
)
from tests.support.transactions.ledger import amount, execute
from tests.support.transactions.recovery import row
from tests.support.transactions.saga_runs import EXPIRED, by_workers, deliver, taken, work_off
from tests.support.waiting import pass_time, until

__all__ = ["new_provider"]

pytestmark = WITH_LEDGERS
each_kind = pytest.mark.parametrize("code", [Charge, Authorize])


def checkout(code, **options):
    tx = distributed_transaction(
        "checkout", protocol="saga" if code is Charge else "2pc", **{"deadline": 60} | options
    )
    tx.enlist(code)
    return tx


def key_of(tx):
    return f"cc:{tx.gid}:1"


def has_ended(tx):
    recover()
    return row(tx.gid).ended_at is not None


@pytest.mark.guarantee(name="saga-compensation")
@pytest.mark.cases(quick="all")
@each_kind
@pytest.mark.parametrize("failure", [lose_reply, decline])
def test_failed_step_is_undone_without_a_result(code, failure):
    provider.script = [failure]
    tx = checkout(code)

    with pytest.raises(TransactionAborted):
        commit(tx)

    assert provider.refunds == [(key_of(tx), None)]
    assert amount("bank_b") == 100
    assert_audited()


@pytest.mark.cases(ci=1)
@each_kind
def test_late_step_is_undone_with_its_result(code):
    provider.script = [lambda ctx: pass_time(ctx.remaining + 0.7)]
    tx = checkout(code, deadline=2)

    with pytest.raises(TransactionAborted, match="returned after the deadline"):
        commit(tx)

    until(lambda: has_ended(tx))
    assert provider.refunds == [(key_of(tx), {"id": "ch_1"})]


@each_kind
@pytest.mark.parametrize("has_started", [True, False])
def test_expired_step_is_undone_only_if_it_may_have_started(code, has_started):
    provider.script = [crash]
    with by_workers(participants="test.*"):
        tx = checkout(code, wait=False)
        tx.submit()
        requests = taken()
        if has_started:
            with pytest.raises(Crash):
                deliver(requests)
        execute("default", EXPIRED)
        until(lambda: has_ended(tx))
        deliver(requests)

    assert provider.charges == [key_of(tx)] * has_started
    assert provider.refunds == [(key_of(tx), None)] * has_started
    assert_audited()


def test_repeated_no_vote_still_leads_to_the_compensation(monkeypatch):
    provider.script = [lose_reply]
    with by_workers(participants="test.*"):
        tx = checkout(Charge, wait=False)
        tx.submit()
        with monkeypatch.context() as patch, pytest.raises(Crash):
            patch.setattr("coordination.transactions.execution.action_runner.hit", crash)
            work_off()
        until(lambda: has_ended(tx))

    assert provider.refunds == [(key_of(tx), None)]


def test_skipped_step_is_not_said_to_have_never_run_after_a_crash():
    provider.script = [crash]
    with by_workers(participants="test.*"):
        tx = distributed_transaction("checkout", wait=False, deadline=60)
        tx.enlist("test.a.add", cents=-101)
        tx.enlist(Authorize)
        tx.submit()
        taken()
        with pytest.raises(Crash):
            deliver([("bank.prepare", {"gid": tx.gid, "seqs": [2]})])
        until(lambda: has_ended(tx))

    assert len(provider.refunds) == 1
    assert "not run" not in Branch.objects.get(transaction=tx.gid, seq=2).reason


@contextmanager
def running_in_a_worker(tx, before=lambda: None):
    """Keep the step's first attempt running during the block."""
    entered = threading.Event()
    release = threading.Event()

    def wait(ctx):
        before()
        entered.set()
        assert release.wait(60)

    provider.script = [wait]
    tx.submit()
    requests = taken()
    with ThreadPoolExecutor(1) as thread:
        done = thread.submit(closing, lambda: deliver(requests))
        try:
            until(entered.is_set)
            yield
        finally:
            release.set()
        done.result()


def test_compensation_waits_for_an_action_that_outlasts_the_deadline():
    with by_workers(participants="test.*"):
        tx = checkout(Charge, wait=False, deadline=2)
        with running_in_a_worker(tx):
            execute("bank_b", "DELETE FROM concord_barrier WHERE starts_with(op, 'run')")
            pass_time(2.5)
            assert not has_ended(tx)
            assert (row(tx.gid).outcome, provider.refunds) == ("aborted", [])
        until(lambda: has_ended(tx))

    assert provider.refunds == [(key_of(tx), {"id": "ch_1"})]


def test_compensation_waits_for_an_action_that_has_lost_its_session():
    sessions = []

    def note_session():
        sessions.extend(execute("bank_b", "SELECT pg_backend_pid()")[0])

    leases = Barrier.objects.using("bank_b").filter(op__startswith="run")
    with by_workers(participants="test.*"):
        tx = checkout(Charge, wait=False)
        with running_in_a_worker(tx, note_session):
            execute("bank_b", "SELECT pg_terminate_backend(%s, 30000)", *sessions)
            tx.cancel()
            work_off()
            until(leases.filter(reason="running").exists)
            execute("bank_b", "UPDATE concord_barrier SET at = at - interval '1 hour'")

            assert not has_ended(tx)
            with pytest.raises(InvalidArgument, match="an attempt is running"):
                operations.mark_done_by_hand(
                    tx.gid, branch=1, actor="ada", reason="refunded by hand"
                )
            assert provider.refunds == []
        until(lambda: has_ended(tx))

    assert [key for key, _ in provider.refunds] == [key_of(tx)]
    assert not leases.exists()


def test_lease_of_a_dead_process_delays_the_compensation_only_briefly(monkeypatch):
    monkeypatch.setattr(external_attempts, "SUSPECT_MS", 50)
    monkeypatch.setattr(external_attempts, "_RELEASE", "SELECT %s::text, %s::text")
    provider.script = [lose_reply]
    tx = checkout(Charge)
    with pytest.raises(TransactionAborted):
        commit(tx)
    assert provider.refunds == []

    until(lambda: has_ended(tx))

    assert provider.refunds == [(key_of(tx), None)]


def test_audit_finds_a_started_step_that_was_not_undone():
    provider.script = [lose_reply]
    with pytest.raises(TransactionAborted):
        commit(checkout(Charge))
    Barrier.objects.using("bank_b").filter(op="cancel").delete()

    auditor = AtomicityAuditor("default", node="bank")
    while auditor.step():
        pass

    assert list(Violation.objects.values_list("kind", flat=True)) == ["compensation_missing"]


@pytest.mark.django_db(databases=ALIASES)
def test_block_in_a_test_case_undoes_a_failed_step():
    provider.script = [lose_reply]

    with pytest.raises(TransactionAborted), distributed_atomic(*ALIASES) as tx:
        tx.enlist(Authorize)

    assert provider.refunds == [(provider.charges[0], None)]
