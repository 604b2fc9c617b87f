"""Callers that are interrupted while they run participants, and then carry on with other work."""

import itertools
import signal
from collections.abc import Callable, Iterator
from contextlib import suppress
from functools import partial
from types import FrameType, ModuleType

import pytest
from billiard.exceptions import SoftTimeLimitExceeded
from django.db import connections, transaction
from django.db.backends.base import base as django_base

from coordination import distributed_transaction
from coordination.exceptions import TransactionAborted
from coordination.transactions.api import DistributedTransaction
from coordination.transactions.branches import cross_database_guard, xa_attempt
from coordination.transactions.execution import branch_group
from coordination.transactions.execution.branch_group import BranchGroup
from coordination.transactions.stores.tables import Transaction
from tests.support.databases import ALIASES
from tests.support.runtime.interrupting import is_interrupted
from tests.support.transactions import ledger
from tests.support.transactions.interrupted_callers import (
    alone,
    beside,
    pivot,
    step,
)
from tests.support.transactions.saga_steps import hooks

pytestmark = pytest.mark.django_db(transaction=True, databases=ALIASES)


class Timeout(BaseException):
    """Like gevent's Timeout, this is not an Exception."""


@pytest.fixture(autouse=True)
def _no_hooks(ledgers: None) -> Iterator[None]:
    yield
    hooks.clear()


@pytest.mark.cases(ci=12)
@pytest.mark.parametrize("stop", [SystemExit, KeyboardInterrupt, GeneratorExit])
@pytest.mark.parametrize(
    ("begun", "name"),
    [
        *((each, name) for each in (alone, beside, step, pivot) for name in ("xa", "tcc")),
        (alone, "last"),
        (beside, "last"),
        (pivot, "last"),
    ],
)
def test_interrupt_in_a_body_leaves_no_work_for_others(
    begun: Callable[[str], DistributedTransaction], name: str, stop: type[BaseException]
) -> None:
    """The caller may retry, so a worker must not also do the work."""

    def stops() -> None:
        raise stop

    hooks["stop"] = stops
    tx = begun(f"test.stopped.{name}")
    with pytest.raises(stop):
        tx.submit()

    row = Transaction.objects.get(gid=tx.gid)
    assert (row.outcome, row.heuristic, row.ended_at is not None) == ("aborted", "", True)
    assert row.reason.endswith(f"its caller was stopped by {stop.__name__}")
    assert [ledger.prepared(using) for using in ALIASES] == [[], [], []]
    assert [ledger.amount(using) for using in ALIASES] == [100, 100, 100]


def test_interrupted_keyed_call_is_not_aborted_and_can_be_repeated() -> None:
    """Workers continue the transaction in the meantime."""

    def stops() -> None:
        raise SystemExit

    def called() -> str:
        tx = distributed_transaction("stopped", deadline=60, key="order:1")
        tx.enlist("test.stopped.xa")
        with suppress(SystemExit):
            tx.submit()
        return tx.gid

    hooks["stop"] = stops
    assert called() == called()
    assert Transaction.objects.get().outcome is None


def test_interrupt_around_a_body_removes_the_write_guard() -> None:
    hooks["stop"] = lambda: None
    for number in itertools.count(1):
        if not is_interrupted(alone("test.stopped.xa").submit, cross_database_guard, number):
            break
        for using in ALIASES:
            ledger.execute(using, "UPDATE ledger SET amount = 100")
            transaction.on_commit(lambda: None, using=using)

    assert number > 10


@pytest.mark.parametrize(
    ("module", "begun", "name"),
    [(xa_attempt, beside, "tcc"), (transaction, beside, "tcc"), (django_base, alone, "xa")],
)
def test_interrupt_around_a_body_closes_its_transaction(
    module: ModuleType, begun: Callable[[str], DistributedTransaction], name: str
) -> None:
    hooks["stop"] = lambda: None
    for number in itertools.count(1):
        if not is_interrupted(begun(f"test.stopped.{name}").submit, module, number):
            break
        assert [connections[using].in_atomic_block for using in ALIASES] == [False] * 3
        for using in ALIASES:
            with transaction.atomic(using=using, durable=True):
                ledger.execute(using, "UPDATE ledger SET amount = 100")
        assert [ledger.prepared(using) for using in ALIASES] == [[], [], []]

    assert number > 20


def test_interrupt_after_a_failed_body_closes_its_transaction() -> None:
    def fails() -> None:
        raise RuntimeError

    def submit() -> None:
        with suppress(TransactionAborted):
            alone("test.stopped.tcc").submit()

    hooks["stop"] = fails
    for number in itertools.count(1):
        if not is_interrupted(submit, transaction, number):
            break
        assert not connections["bank_a"].in_atomic_block

    assert number > 5


def test_interrupt_after_the_decision_finishes_the_branches(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    def stops(*runs: BranchGroup, finish_locally: bool) -> None:
        raise KeyboardInterrupt

    hooks["stop"] = lambda: None
    monkeypatch.setattr(branch_group, "finish", stops)
    tx = beside("test.stopped.tcc")
    with pytest.raises(KeyboardInterrupt):
        tx.submit()

    assert tx.result(until="applied") == "committed"
    assert [ledger.amount(using) for using in ALIASES] == [101, 99, 101]


@pytest.mark.cases(ci=6)
@pytest.mark.parametrize("begun", [alone, beside, step])
@pytest.mark.parametrize("name", ["xa", "tcc"])
@pytest.mark.parametrize("stop", [SystemExit, KeyboardInterrupt, SoftTimeLimitExceeded])
def test_signal_during_a_query_leaves_no_work_for_others(
    begun: Callable[[str], DistributedTransaction], name: str, stop: type[BaseException]
) -> None:
    def on_signal(number: int, frame: FrameType | None) -> None:
        raise stop

    def sleeps() -> None:
        signal.setitimer(signal.ITIMER_REAL, 0.05)
        ledger.execute("bank_a", "SELECT pg_sleep(30)")

    hooks["stop"] = sleeps
    before = signal.signal(signal.SIGALRM, on_signal)
    tx = begun(f"test.stopped.{name}")
    try:
        # An Exception would count as the body's own error, and so as a no vote.
        with suppress(SystemExit, KeyboardInterrupt):
            tx.submit()
    finally:
        signal.signal(signal.SIGALRM, before)

    row = Transaction.objects.get(gid=tx.gid)
    assert (row.outcome, row.heuristic, row.ended_at is not None) == ("aborted", "", True)
    assert stop.__name__ in row.reason
    assert [ledger.amount(using) for using in ALIASES] == [100, 100, 100]


COMMIT_TAKES_A_SECOND = """
CREATE FUNCTION takes_a_second() RETURNS trigger LANGUAGE plpgsql
    AS 'BEGIN PERFORM pg_sleep(1); RETURN NULL; END';
CREATE CONSTRAINT TRIGGER late AFTER UPDATE ON ledger DEFERRABLE INITIALLY DEFERRED
    FOR EACH ROW EXECUTE FUNCTION takes_a_second()"""


@pytest.mark.parametrize("stop", [SystemExit, Timeout, SoftTimeLimitExceeded])
def test_signal_during_a_reserve_commit_leaves_no_work_for_others(
    stop: type[BaseException],
) -> None:
    def on_signal(number: int, frame: FrameType | None) -> None:
        raise stop

    ledger.execute("bank_a", COMMIT_TAKES_A_SECOND)
    hooks["stop"] = partial(signal.setitimer, signal.ITIMER_REAL, 0.5)
    before = signal.signal(signal.SIGALRM, on_signal)
    tx = beside("test.stopped.tcc")
    try:
        with suppress(SystemExit, Timeout):
            tx.submit()
    finally:
        signal.signal(signal.SIGALRM, before)
        ledger.execute("bank_a", "DROP FUNCTION takes_a_second CASCADE")

    row = Transaction.objects.get(gid=tx.gid)
    assert (row.outcome, row.heuristic, row.ended_at is not None) == ("aborted", "", True)
    assert stop.__name__ in row.reason
    assert [ledger.amount(using) for using in ALIASES] == [100, 100, 100]
