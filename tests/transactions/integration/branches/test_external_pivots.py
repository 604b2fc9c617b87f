"""An external pivot that may have taken effect is repeated until it, or an operator, decides."""

import pytest
from celery.exceptions import SoftTimeLimitExceeded

from coordination import (
    InvalidArgument,
    OutcomeUnknown,
    TransactionAborted,
    distributed_transaction,
)
from coordination.health.api import read_health, reset_health
from coordination.health.types import Cause
from coordination.transactions import operations
from coordination.transactions.core.types import ATTEMPTS_MAX
from coordination.transactions.diagnostics.stuck_transactions import explain_transaction
from coordination.transactions.participants import registry
from coordination.transactions.recovery import sweeper
from tests.support.databases import WITH_LEDGERS
from tests.support.health import all_processes_running
from tests.support.transactions.block.writes import assert_audited
from tests.support.transactions.external_steps import (
    Capture,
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
from tests.support.transactions.saga_runs import EXPIRED, by_workers, deliver, taken

__all__ = ["new_provider"]

pytestmark = WITH_LEDGERS
BY_ADA = {"actor": "ada", "reason": "looked it up at the provider"}


def write_elsewhere(ctx):
    execute("bank_a", "UPDATE ledger SET amount = 0")


def order(pivot=Capture, **options):
    tx = distributed_transaction("order", protocol="saga", **{"deadline": 60} | options)
    tx.enlist("test.home.add", cents=1)
    return tx, tx.enlist(pivot, pivot=True)


def uncertain_order(pivot=Capture, *, result_is_used=False):
    """Return an expired saga whose worker died after the pivot had charged."""
    provider.script = [crash]
    with by_workers(participants="test.*"):
        tx, charge = order(pivot, wait=False)
        tx.enlist("test.a.add", cents=charge["cents"] if result_is_used else 1)
        tx.submit()
    with pytest.raises(Crash):
        deliver(taken())
    execute("default", EXPIRED)
    return tx


def settle(tx):
    for _ in range(3):
        recover()
    stored = row(tx.gid)
    assert stored.ended_at is not None
    return stored.outcome


def test_any_exception_is_repeated_with_the_same_key():
    provider.script = [lose_reply, lambda ctx: 1 / 0]
    tx, charge = order()

    commit(tx)

    assert provider.charges == [f"cc:{tx.gid}:2"] * 3
    assert (charge.result(), amount("bank_b")) == ({"id": "ch_1"}, 101)


def test_last_resource_is_repeated_too():
    provider.script = [lose_reply]

    with distributed_transaction("order", deadline=60) as tx:
        tx.enlist("test.a.add", cents=1)
        tx.enlist(Capture)

    assert (len(provider.charges), amount("bank_a")) == (2, 101)


@pytest.mark.parametrize("pivot", [Capture, Charge])
def test_no_vote_aborts_without_a_compensation(pivot):
    provider.script = [lose_reply, decline]
    tx, _ = order(pivot)

    with pytest.raises(TransactionAborted, match="declined"):
        commit(tx)

    assert (settle(tx), provider.refunds) == ("aborted", [])
    assert_audited()


@pytest.mark.cases(ci=1)
@pytest.mark.parametrize("failure", [lose_reply, write_elsewhere])
def test_caller_leaves_at_the_deadline_and_workers_go_on(failure):
    provider.script = [failure] * 100
    tx, _ = order(deadline=2)

    with pytest.raises(OutcomeUnknown):
        commit(tx)
    assert tx.cancel() is None
    recover()
    assert row(tx.gid).outcome is None

    remaining = []
    provider.script = [lambda ctx: remaining.append(ctx.remaining)]
    assert settle(tx) == "committed"
    assert remaining[0] > 10
    assert_audited()


@pytest.mark.parametrize("interruption", [Crash, SoftTimeLimitExceeded])
def test_caller_that_is_interrupted_leaves_without_an_abort(interruption):
    def interrupt(ctx):
        raise interruption

    provider.script = [interrupt]
    tx, _ = order()

    with pytest.raises(interruption):
        commit(tx)

    assert (row(tx.gid).outcome, len(provider.charges)) == (None, 1)
    assert settle(tx) == "committed"


def test_pivot_that_never_started_votes_no_at_the_deadline():
    with by_workers(participants="test.external.*"):
        tx, _ = order(wait=False)
        tx.submit()
    execute("default", EXPIRED)

    assert (settle(tx), provider.charges) == ("aborted", [])


def test_crashes_and_workers_without_its_code_do_not_end_it(monkeypatch):
    tx = uncertain_order()
    with monkeypatch.context() as patch:
        patch.delitem(registry._registry, Capture.name)
        recover()
    assert row(tx.gid).outcome is None
    execute("default", "UPDATE concord_branch SET attempts = %s", ATTEMPTS_MAX + 5)

    assert settle(tx) == "committed"


def test_worker_without_the_code_does_not_finish_a_step_that_another_began():
    with by_workers(participants="test.*"):
        tx = distributed_transaction("order", protocol="saga", wait=False, deadline=60)
        tx.enlist(Charge)
        tx.submit()
    execute("default", """UPDATE concord_branch SET "using" = '', mode = 'xa'""")
    provider.script = [crash]
    with pytest.raises(Crash):
        deliver(taken())
    with pytest.MonkeyPatch.context() as patch:
        patch.delitem(registry._registry, Charge.name)
        recover(copies=1)

    assert (settle(tx), len(provider.refunds)) == ("aborted", 1)


def test_explanation_names_the_key():
    tx = uncertain_order()

    sentence = explain_transaction(tx.gid).sentence

    assert "may have taken effect" in sentence
    assert f"cc:{tx.gid}:2" in sentence


def test_health_reports_it():
    tx = uncertain_order()
    execute("default", "UPDATE concord_transaction SET deadline_at = now() - interval '5 minutes'")
    sweeper.sweep_once()

    with all_processes_running():
        reset_health()
        (problem,) = read_health(fresh=True).problems

    assert (problem.cause, [each.key for each in problem.affected]) == (Cause.STUCK, [tx.gid])


def test_operator_commits_it():
    tx = uncertain_order()

    resolution = operations.resolve(tx.gid, outcome="committed", **BY_ADA)

    assert (resolution.outcome, resolution.changed) == ("committed", True)
    assert settle(tx) == "committed"
    assert (len(provider.charges), amount("default"), amount("bank_a")) == (1, 101, 101)
    assert_audited()


def test_operator_cannot_commit_it_if_its_result_is_needed():
    tx = uncertain_order(result_is_used=True)

    with pytest.raises(InvalidArgument, match="needs the result"):
        operations.resolve(tx.gid, outcome="committed", **BY_ADA)

    provider.script = [decline]
    assert settle(tx) == "aborted"


def test_operator_cannot_commit_a_pivot_that_never_started():
    with by_workers(participants="test.external.*"):
        tx, _ = order(wait=False)
        tx.submit()

    with pytest.raises(InvalidArgument, match="1 vote is missing"):
        operations.resolve(tx.gid, outcome="committed", **BY_ADA)


@pytest.mark.parametrize(("pivot", "refunds"), [(Capture, 0), (Charge, 1)])
def test_operator_aborts_it(pivot, refunds):
    tx = uncertain_order(pivot)

    operations.resolve(tx.gid, outcome="aborted", **BY_ADA)

    assert settle(tx) == "aborted"
    assert (len(provider.charges), len(provider.refunds), amount("default")) == (1, refunds, 100)
    assert_audited()
