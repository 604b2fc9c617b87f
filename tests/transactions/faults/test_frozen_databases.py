"""A participant's database stops responding while its body runs, like a dead machine."""

import os
import signal
import threading
from collections.abc import Callable, Iterator
from contextlib import suppress
from functools import partial

import pytest
from django.db import connections
from django.utils import timezone

from coordination import distributed_transaction
from coordination.caches.client import pending_deletions
from coordination.connections.django_db import deadlines
from coordination.connections.postgresql import pool
from coordination.django_tasks import batched_results, heartbeats_and_pruning, results
from coordination.django_tasks.database_retry import retry_during_outage
from coordination.django_tasks.heartbeats_and_pruning import ResultMaintainer
from coordination.django_tasks.publishing import _insert_or_log
from coordination.django_tasks.tables import TaskRow
from coordination.exceptions import TransactionAborted
from coordination.locks.continuations.scheduler import ContinuationScheduler
from coordination.queues.bulk import runner as sweeps
from coordination.queues.outbox import relay as outboxes
from coordination.transactions.api import DistributedTransaction
from coordination.transactions.branches import self_deadlock, xa_attempt
from coordination.transactions.participants.registry import lookup
from tests.support.databases import ALIASES
from tests.support.threads import disconnected
from tests.support.transactions import broker, ledger, saga_steps
from tests.support.transactions.interrupted_callers import alone, beside, step
from tests.support.transactions.saga_runs import sweep_until_it_ended
from tests.support.transactions.saga_steps import hooks, journal
from tests.support.waiting import until

pytestmark = pytest.mark.django_db(transaction=True, databases=ALIASES)

SESSIONS = """
SELECT pid FROM pg_stat_activity
WHERE datname = current_database() AND backend_type = 'client backend'"""


def schedule_continuations(stop: threading.Event) -> None:
    ContinuationScheduler().run(stop)


def maintain_results(stop: threading.Event) -> None:
    with ResultMaintainer("default").running():
        stop.wait()


def write_results(stop: threading.Event) -> None:
    while not stop.wait(0.01):
        retry_during_outage(TaskRow.objects.count, using="default")


def insert_results(stop: threading.Event) -> None:
    call = {"run_after": None, "enqueued_at": timezone.now().isoformat()}
    while not stop.wait(0.01):
        insert = partial(results.insert, results.new_row("one", call), using="default")
        _insert_or_log(insert, using="default")


def sessions() -> set[int]:
    """Return the sessions of the coordinator's database."""
    return {pid for (pid,) in ledger.execute("default", SESSIONS)}


class Freezing:
    """A hook that pauses the server process of this thread's connection on its first call."""

    def __init__(self, using: str) -> None:
        self.using = using
        self.pid = 0
        self.timeout = threading.Timer(30, self.thaw)

    def __call__(self) -> None:
        if not self.pid:
            self.stop()
            ledger.execute(self.using, "SELECT 1")

    def stop(self) -> None:
        self.pid = ledger.execute(self.using, "SELECT pg_backend_pid()")[0][0]
        self.timeout.start()
        os.kill(self.pid, signal.SIGSTOP)

    def thaw(self) -> None:
        os.kill(self.pid, signal.SIGCONT)

    def end(self) -> None:
        """Resume the server process. Fails if the test was blocked until then."""
        assert self.timeout.is_alive()
        self.timeout.cancel()
        self.thaw()


@pytest.fixture(autouse=True)
def _ledgers(transactional_db: None) -> Iterator[None]:
    broker.clear()
    with saga_steps.journals():
        yield


@pytest.mark.cases(ci=3)
@pytest.mark.parametrize("start_transaction", [alone, beside, step])
@pytest.mark.parametrize("name", ["xa", "tcc"])
def test_database_frozen_during_a_body_blocks_the_caller_only_until_the_deadline(
    start_transaction: Callable[..., DistributedTransaction],
    name: str,
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr(self_deadlock, "SERVER_GRACE_MS", 100)
    hooks["stop"] = freezing = Freezing("bank_a")
    tx = start_transaction(f"test.stopped.{name}", deadline=0.5)
    try:
        tx.submit()
    finally:
        freezing.end()

    assert sweep_until_it_ended(tx.gid).outcome == "aborted"
    assert [ledger.amount(using) for using in ALIASES] == [100, 100, 100]


@pytest.mark.parametrize(
    ("name", "frozen_phase"),
    [
        ("test.saga.hold_b", "confirm"),
        ("test.saga.hold_b", "cancel"),
        ("test.saga.b", "compensate"),
        ("test.saga.ship_b", "action"),
        ("test.saga.xa_a", "prepared"),
    ],
)
def test_database_frozen_after_the_decision_times_out_and_finishes_once(
    name: str, frozen_phase: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(self_deadlock, "SERVER_GRACE_MS", 100)
    monkeypatch.setattr(xa_attempt, "DECIDED_STATEMENT_MS", 400)
    hooks[f"1.{frozen_phase}"] = freezing = Freezing(lookup(name).using)
    tx = distributed_transaction("dying", protocol="saga")
    if frozen_phase in ("action", "prepared"):
        tx.enlist("test.saga.ship_a", pivot=True, step="pivot", cents=1)
    tx.enlist(name, step="1", cents=1)
    tx.enlist("test.saga.home", step="2", cents=1, refuse=frozen_phase in ("cancel", "compensate"))
    try:
        with suppress(TransactionAborted):
            tx.submit()
    finally:
        freezing.end()

    assert sweep_until_it_ended(tx.gid).heuristic == ""
    assert journal().count(f"{frozen_phase} 1") == 1


def test_timeout_after_the_decision_grows_with_each_attempt(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    def sleeps() -> None:
        ledger.execute("bank_b", "SELECT pg_sleep(0.5)")

    monkeypatch.setattr(xa_attempt, "DECIDED_STATEMENT_MS", 100)
    hooks["1.confirm"] = sleeps
    with distributed_transaction("slow") as tx:
        tx.enlist("test.saga.hold_b", step="1", cents=1)
        tx.enlist("test.saga.xa_a", step="2", cents=1)

    assert sweep_until_it_ended(tx.gid).heuristic == ""
    assert journal().count("confirm 1") == 1


def test_database_frozen_after_a_failed_body_does_not_block_the_caller(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    connection, freezing = connections["bank_a"], Freezing("bank_a")

    def fails() -> None:
        ledger.execute("bank_a", "SELECT nothing FROM nowhere")

    def roll_back_and_freeze() -> None:
        type(connection).rollback(connection)
        if not freezing.pid:
            connection.set_autocommit(True)
            freezing.stop()

    monkeypatch.setattr(deadlines, "STATEMENT_MS", 500)
    monkeypatch.setattr(connection, "rollback", roll_back_and_freeze)
    hooks["stop"] = fails
    tx = beside("test.stopped.tcc")
    try:
        with suppress(TransactionAborted):
            tx.submit()
    finally:
        freezing.end()

    assert sweep_until_it_ended(tx.gid).outcome == "aborted"


@pytest.mark.cases(ci=3)
@pytest.mark.parametrize(
    "duty",
    [
        lambda stop: outboxes.job(stop).run(stop, "default"),
        partial(pending_deletions.job().run, using="default"),
        sweeps.run,
        schedule_continuations,
        maintain_results,
        write_results,
        insert_results,
    ],
    ids=[
        "outboxes",
        "removals",
        "sweeps",
        "continuations",
        "maintained-results",
        "written-results",
        "inserted-results",
    ],
)
def test_background_loop_continues_after_its_database_froze(
    duty: Callable[[threading.Event], None], monkeypatch: pytest.MonkeyPatch
) -> None:
    """This models a failover from a machine that lost power."""
    monkeypatch.setattr(deadlines, "STATEMENT_MS", 200)
    monkeypatch.setattr(heartbeats_and_pruning, "INTERVAL_S", 0.05)
    monkeypatch.setattr(batched_results, "DEADLINE_MS", 500)
    pool.drop_all()  # the loop must open a connection
    others, stop = sessions(), threading.Event()
    thread = threading.Thread(target=disconnected, args=(partial(duty, stop),))
    frozen: set[int] = set()
    thread.start()
    try:
        frozen = until(lambda: sessions() - others, "the loop has connected")
        for pid in frozen:
            os.kill(pid, signal.SIGSTOP)
        until(lambda: bool(sessions() - others - frozen), "the loop has reconnected")
    finally:
        for pid in frozen:
            os.kill(pid, signal.SIGCONT)
        stop.set()
        thread.join(20)
    assert not thread.is_alive()
