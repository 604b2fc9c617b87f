"""Continuations and after-commit tasks that cannot be sent."""

import pytest
from celery import shared_task, signature

from coordination import TCC, distributed_transaction, participant
from coordination.exceptions import InvalidArgument, TransactionAborted
from coordination.kernel.circuit_breaker import FAILURES_MAX
from coordination.transactions.execution import completion
from coordination.transactions.participants.context import Context
from tests.support.databases import ALIASES, WITH_LEDGERS
from tests.support.transactions import broker, ledger
from tests.support.transactions.recovery import begun, row, sweep, work_off
from tests.support.transactions.saga_runs import sweep_until_it_ended

pytestmark = WITH_LEDGERS

UNSENDABLE = signature("test.elsewhere", countdown="soon")


@shared_task(name="test.after.lonely")
def lonely() -> None:
    """A task without parameters, which cannot accept the continuation's argument."""


@participant("test.after.signs", using="bank_a")
def signs(ctx: Context) -> None:
    ledger.execute("bank_a", "UPDATE ledger SET amount = amount + 1")
    ctx.after_commit(UNSENDABLE)


@participant("test.after.errs", using="bank_a")
def errs(ctx: Context) -> None:
    ledger.execute("bank_a", "UPDATE ledger SET amount = amount + 1")
    ctx.after_commit(lonely.s(1))


class Picky(TCC):
    """Its confirm fails for one customer."""

    name = "test.after.picky"
    using = "bank_a"
    external = False

    def reserve(self, ctx: Context, customer: int) -> None:
        pass

    def confirm(self, ctx: Context, customer: int) -> None:
        if customer == 7:
            raise KeyError(customer)

    def cancel(self, ctx: Context, customer: int) -> None:
        pass


class Writes(TCC):
    """Registers an after-commit task."""

    name = "test.after.writes"
    using = "bank_a"
    external = False

    def reserve(self, ctx: Context) -> None:
        ctx.after_commit(signature("test.mail", queue="test.mail"))

    def confirm(self, ctx: Context) -> None:
        pass

    cancel = confirm


@pytest.mark.guarantee(name="continuations")
def test_unsendable_continuation_blocks_no_other_transaction() -> None:
    with distributed_transaction("then", then=UNSENDABLE) as tx:
        tx.enlist("test.a.add", cents=-1)
        tx.enlist("test.b.add", cents=1)
    others = [begun() for _ in range(3)]
    sweep()
    work_off()

    assert [row(gid).outcome for gid in (tx.gid, *others)] == ["committed"] * 4
    assert row(tx.gid).ended_at is None


def test_unsendable_after_commit_task_opens_no_breaker() -> None:
    with distributed_transaction("signs") as tx:
        tx.enlist("test.after.signs")
        tx.enlist("test.b.add", cents=1)
    fail_often()

    with distributed_transaction("next") as after:
        after.enlist("test.after.signs")
        after.enlist("test.b.add", cents=1)
    assert (row(after.gid).outcome, ledger.amount("bank_a")) == ("committed", 102)
    assert row(tx.gid).ended_at is None


def test_confirm_that_fails_for_one_branch_opens_no_breaker() -> None:
    with distributed_transaction("seven") as tx:
        tx.enlist("test.after.picky", customer=7)
    fail_often()

    with distributed_transaction("eight") as after:
        after.enlist("test.after.picky", customer=8)
    assert row(after.gid).ended_at is not None
    assert row(tx.gid).ended_at is None


def fail_often() -> None:
    for _ in range(2 * FAILURES_MAX):
        sweep()
        work_off()


def test_continuation_without_a_result_parameter_is_rejected_early() -> None:
    with pytest.raises(InvalidArgument, match="takes 0 positional arguments"):
        distributed_transaction("then", then=lonely)
    distributed_transaction("then", then=lonely.si())


def test_a_body_whose_signature_cannot_be_called_votes_no() -> None:
    with (
        pytest.raises(TransactionAborted, match="takes 0 positional arguments"),
        distributed_transaction("errs") as tx,
    ):
        tx.enlist("test.after.errs")
        tx.enlist("test.b.add", cents=1)

    assert [ledger.amount(using) for using in ALIASES] == [100, 100, 100]


def test_connection_lost_after_a_confirm_still_commits(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    def cut(point: str) -> None:
        if point == "branch.finish.after":
            ((pid,),) = ledger.execute("bank_a", "SELECT pg_backend_pid()")
            ledger.execute("default", "SELECT pg_terminate_backend(%s, 5000)", pid)

    with monkeypatch.context() as patched:
        patched.setattr(completion, "hit", cut)
        with distributed_transaction("cut") as tx:
            tx.enlist("test.after.writes")
            tx.enlist("test.b.add", cents=1)

    assert sweep_until_it_ended(tx.gid).outcome == "committed"
    assert {each.task for each in broker.messages("test.mail")} == {"test.mail"}
