"""Workers that freeze inside a body, as when they are paused or lose the network."""

import os
import signal

import pytest
from django.db import connections

from coordination import TCC, counter, distributed_transaction, participant
from coordination.connections.django_db import lost_sessions
from coordination.transactions.branches import tcc, xa_attempt
from coordination.transactions.execution import worker
from coordination.transactions.participants.context import Context
from coordination.transactions.stores.tables import Transaction
from tests.support.databases import WITH_LEDGERS
from tests.support.runtime.forked_child import fork
from tests.support.transactions import ledger
from tests.support.transactions.recovery import begun, row, sweep, work_off
from tests.support.waiting import until

pytestmark = WITH_LEDGERS


TESTS = os.getpid()


def change_and_freeze() -> None:
    ledger.execute("bank_a", "UPDATE ledger SET amount = amount + 1")
    if os.getpid() != TESTS:
        os.kill(os.getpid(), signal.SIGSTOP)


@participant("test.frozen.xa", using="bank_a")
def freezes(ctx: Context) -> None:
    change_and_freeze()


class Freezes(TCC):
    """Freezes during reserve."""

    name = "test.frozen.tcc"
    using = "bank_a"
    external = False

    def reserve(self, ctx: Context) -> None:
        change_and_freeze()

    def confirm(self, ctx: Context) -> None:
        pass

    def cancel(self, ctx: Context) -> None:
        pass


class FreezesLate(TCC):
    """Freezes during confirm."""

    name = "test.frozen.confirm"
    using = "bank_a"
    external = False

    def reserve(self, ctx: Context) -> None:
        pass

    def confirm(self, ctx: Context) -> None:
        change_and_freeze()

    def cancel(self, ctx: Context) -> None:
        pass


@pytest.mark.parametrize("name", ["test.frozen.xa", "test.frozen.tcc"])
def test_a_worker_frozen_in_a_body_locks_rows_until_the_deadline_and_no_longer(name: str) -> None:
    gid = begun([(name, {}), ("test.b.add", {"cents": 1})], deadline_ms=2_000)

    def ended() -> bool:
        sweep()
        work_off()
        return row(gid).ended_at is not None

    connections.close_all()
    frozen = fork(lambda: bool(worker.prepare(gid, [1])))
    try:
        assert os.WIFSTOPPED(os.waitpid(frozen, os.WUNTRACED)[1])
        until(ended, "its end")
        ledger.execute("bank_a", "UPDATE ledger SET amount = amount + 100")
    finally:
        os.kill(frozen, signal.SIGCONT)
        os.waitpid(frozen, 0)

    assert (row(gid).outcome, row(gid).heuristic) == ("aborted", "")
    assert (ledger.amount("bank_a"), ledger.amount("bank_b")) == (200, 100)


@pytest.mark.parametrize(
    ("protocol", "name"),
    [("2pc", "test.frozen.confirm"), ("saga", "test.frozen.xa")],
)
def test_worker_frozen_after_the_decision_locks_rows_only_until_the_idle_timeout(
    protocol: str, name: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(xa_attempt, "DECIDED_IDLE_MS", 300)

    def submitted() -> bool:
        tx = distributed_transaction("frozen", protocol=protocol, wait=False)
        tx.enlist("test.b.add", cents=1, pivot=protocol == "saga")
        tx.enlist(name)
        return bool(tx.submit())

    def ended() -> bool:
        sweep()
        work_off()
        return Transaction.objects.get().ended_at is not None

    connections.close_all()
    frozen = fork(submitted)
    try:
        assert os.WIFSTOPPED(os.waitpid(frozen, os.WUNTRACED)[1])
        until(ended, "its end")
    finally:
        os.kill(frozen, signal.SIGCONT)
        os.waitpid(frozen, 0)

    assert (Transaction.objects.get().outcome, Transaction.objects.get().heuristic) == (
        "committed",
        "",
    )
    assert (ledger.amount("bank_a"), ledger.amount("bank_b")) == (101, 101)


def test_caller_frozen_in_a_counters_step_is_lost_as_soon_as_any_other_client(monkeypatch):
    monkeypatch.setattr(lost_sessions, "SILENCE_MS", 300)

    def freezes_in_confirm():
        call = tcc._call
        tcc._call = lambda *args: (os.kill(os.getpid(), signal.SIGSTOP), call(*args))
        with distributed_transaction("frozen") as tx:
            tx.add("frozen", 1, using="redis")
        return True

    def ended():
        sweep()
        work_off()
        return Transaction.objects.get().ended_at is not None

    connections.close_all()
    frozen = fork(freezes_in_confirm)
    try:
        assert os.WIFSTOPPED(os.waitpid(frozen, os.WUNTRACED)[1])
        until(ended, "its end")
    finally:
        os.kill(frozen, signal.SIGCONT)
        os.waitpid(frozen, 0)

    assert counter("frozen", using="redis").get() == 1
