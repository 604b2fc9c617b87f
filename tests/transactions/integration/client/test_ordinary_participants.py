"""Enlisting by function, the cause of an abort, and `retry_on`."""

import asyncio
from contextlib import nullcontext

import pytest
from django.db import IntegrityError

from coordination import (
    InvalidArgument,
    TransactionAborted,
    UnknownParticipant,
    distributed_transaction,
    participant,
)
from coordination.base.observer.tables import Event
from tests.support.databases import WITH_LEDGERS
from tests.support.transactions import ledger
from tests.support.transactions.result_steps import (
    Charge,
    at_home,
    echo,
    last,
    no_calls,
    prepared,
    raises,
    values_of,
)
from tests.support.transactions.saga_runs import by_workers, work_off

__all__ = ["no_calls"]

pytestmark = WITH_LEDGERS


def abort_of(code, *, deadline=30, **args):
    with (
        pytest.raises(TransactionAborted) as caught,
        distributed_transaction("checkout", deadline=deadline) as tx,
    ):
        tx.enlist(code, **args)
    return caught.value


def test_function_takes_positional_arguments():
    with distributed_transaction("checkout") as tx:
        step = tx.enlist(echo, 5)
        with pytest.raises(InvalidArgument):
            tx.enlist(echo, 5, value=6)
        with pytest.raises(UnknownParticipant):
            tx.enlist(print)
    assert step.result() == 5


def test_abort_has_the_exception_as_its_cause():
    error = abort_of(raises)

    assert (error.participant, error.exception_class) == ("test.result.raises", "KeyError")
    assert error.__cause__.args == ("card",)
    assert len(values_of("raises")) == 1


def test_no_vote_has_no_exception_and_is_not_retried():
    error = abort_of(echo, refuse=True)

    assert (error.participant, error.exception_class, error.__cause__) == ("test.echo", None, None)
    assert len(values_of("echo")) == 1


@pytest.mark.parametrize("code", [prepared, Charge])
def test_deferred_constraint_is_djangos_error(code):
    ledger.execute("bank_b", "UPDATE ledger SET amount = 0")
    ledger.execute("bank_b", "ALTER TABLE ledger ADD UNIQUE (amount) INITIALLY DEFERRED")

    assert isinstance(abort_of(code).__cause__, IntegrityError)


def test_reason_that_reads_like_a_vote_names_no_participant():
    with by_workers(participants="test.*"), distributed_transaction("checkout", wait=False) as tx:
        step = tx.enlist(echo)
        tx.enlist(prepared)
    tx.cancel("the board voted no: too dear")
    work_off()

    with pytest.raises(TransactionAborted) as caught:
        step.result()
    assert caught.value.participant is None


def test_abort_does_not_name_a_skipped_participant():
    with pytest.raises(TransactionAborted) as caught, distributed_transaction("checkout") as tx:
        tx.enlist(at_home)  # the coordinator's database runs last
        tx.enlist(raises)

    assert caught.value.participant == "test.result.raises"


def test_abort_in_a_worker_names_the_class():
    with by_workers(participants="test.*"), distributed_transaction("checkout", wait=False) as tx:
        step = tx.enlist(raises)
    work_off()

    for read in (step.result, lambda: asyncio.run(step.aresult())):
        with pytest.raises(TransactionAborted) as caught:
            read()
        assert (caught.value.exception_class, caught.value.__cause__) == ("KeyError", None)


@pytest.mark.parametrize("in_workers", [False, True])
@pytest.mark.parametrize("code", [prepared, at_home, last, Charge])
def test_failed_attempts_are_rolled_back_and_repeated(code, in_workers):
    routing = by_workers(participants="test.*") if in_workers else nullcontext()
    with routing, distributed_transaction("checkout", wait=False, deadline=60) as tx:
        tx.enlist("test.a.add", cents=1)
        step = tx.enlist(code, failures=2)
    work_off()

    assert tx.result("applied", wait=0) == "committed"
    assert step.result() == values_of("make")[2]
    using = "default" if code is at_home else "bank_b"
    assert ledger.execute(using, "SELECT id FROM ledger WHERE id > 1") == [(4,)]
    assert Event.objects.filter(name=tx.gid, kind="branch.delayed").count() == 2


@pytest.mark.cases(ci=1)
@pytest.mark.parametrize("code", [prepared, Charge])
def test_retries_end_at_the_deadline_with_the_last_exception(code):
    error = abort_of(code, failures=1_000, deadline=2)

    assert isinstance(error.__cause__, ConnectionError)
    assert 1 < len(values_of("make")) < 15


@pytest.mark.parametrize("retry_on", ["ConnectionError", [OSError], (KeyboardInterrupt,)])
def test_retry_on_takes_only_exception_classes(retry_on):
    with pytest.raises(InvalidArgument):
        participant("test.invalid", retry_on=retry_on)(lambda ctx: None)
