"""A step's result reaches the caller, later steps and the step's own compensation."""

import asyncio
from contextlib import nullcontext
from dataclasses import replace
from decimal import Decimal

import pytest
from django.db import connections
from psycopg import IsolationLevel

from coordination import (
    InvalidArgument,
    ResultUnavailable,
    TransactionAborted,
    distributed_transaction,
    participant,
)
from coordination.base.observer.tables import Event
from coordination.testing.branch_driver import BranchDriver
from coordination.transactions.branches import tcc
from coordination.transactions.core.types import Mode, Outcome
from coordination.transactions.execution import action_runner
from coordination.transactions.participants.registry import Participant
from coordination.transactions.stores.backends import store
from coordination.transactions.stores.tables import Barrier, Branch
from tests.support.databases import WITH_LEDGERS
from tests.support.security.key_rotation import reencrypt
from tests.support.transactions import ledger
from tests.support.transactions.branch_modes import LITE, sqlite
from tests.support.transactions.result_steps import (
    Charge,
    Hold,
    at_home,
    echo,
    last,
    no_calls,
    prepared,
    unstorable,
    values_of,
)
from tests.support.transactions.saga_runs import by_workers, work_off
from tests.support.unusual_arguments import TYPED

__all__ = ["no_calls"]

pytestmark = WITH_LEDGERS
ordered = pytest.mark.parametrize("protocol", ["2pc", "saga"])


@pytest.fixture(params=["inline", "workers"])
def anywhere(request):
    with by_workers(participants="test.*") if request.param == "workers" else nullcontext():
        yield


def handed_over(**options):
    return distributed_transaction("checkout", wait=False, deadline=60, **options)


def prepare_and_lose_vote(tx):
    (work,) = store().claim(tx.gid, [1])
    action_runner.prepare_branch(work)


@ordered
@pytest.mark.parametrize("source", [prepared, at_home, Charge, Hold])
def test_result_reaches_later_steps_with_its_types(anywhere, protocol, source):
    with handed_over(protocol=protocol) as tx:
        first = tx.enlist(source, value=TYPED)
        second = tx.enlist(echo, value=[first, {"at": first["value"]["at"]}, Decimal(1)])
        third = tx.enlist(at_home, value=second[-3]["id"])
    work_off()

    made = values_of("make")[0]
    assert tx.result("applied", wait=0) == "committed"
    assert first.result() == made
    assert second.result() == [made, {"at": TYPED["at"]}, Decimal(1)]
    assert third["value"].result() == made["id"]
    assert values_of("confirm") == [made] * (source is Hold)


@pytest.mark.parametrize("source", [prepared, at_home, last, Charge, Hold])
def test_same_key_returns_the_first_result(source):
    def run(value):
        with distributed_transaction("checkout", key="one") as tx:
            step = tx.enlist(source, value=value)
        return step.result()

    assert [run(TYPED), run(TYPED)] == values_of("make") * 2


def test_key_of_other_references_gives_no_result():
    with handed_over(key="one") as tx:
        tx.enlist(echo, value=tx.enlist(prepared)["id"])
    again = handed_over(key="one")
    step = again.enlist(echo, value=again.enlist(prepared)["value"])
    for call in (step.result, again.submit, step.result):
        with pytest.raises(InvalidArgument):
            call()


@ordered
@pytest.mark.parametrize("source", [Charge, Hold])
def test_compensation_reads_its_result(anywhere, protocol, source):
    with handed_over(protocol=protocol) as tx:
        step = tx.enlist(source, value=TYPED)
        tx.enlist(prepared, value=tx.enlist(echo, value=step, refuse=True))
    work_off()

    assert tx.result("applied", wait=0) == "aborted"
    assert values_of("undo") == values_of("make")
    with pytest.raises(TransactionAborted):
        step.result()


def test_result_is_kept_on_sqlite(tmp_path):
    seen = []
    code = Participant(
        name="test.lite",
        using=LITE,
        mode=Mode.TCC,
        body=lambda ctx: TYPED,
        confirm=lambda ctx: seen.append(ctx.result),
    )
    work = replace(BranchDriver(Hold.name, retry_timeout_s=5).branch({}).work, using=LITE)
    with sqlite(tmp_path):
        assert tcc.prepare(work, code).returned == tcc.prepare(work, code).returned
        tcc.finish(work, Outcome.COMMITTED, code)
    assert seen == [TYPED]


def test_confirm_reads_its_result_at_serializable():
    connections["bank_b"].connection.isolation_level = IsolationLevel.SERIALIZABLE
    try:
        with distributed_transaction("checkout") as tx:
            step = tx.enlist(Hold)
    finally:
        connections["bank_b"].close()
    assert values_of("confirm") == [step.result()]


def test_steps_after_the_pivot_have_results(anywhere):
    with handed_over(protocol="saga") as tx:
        step = pivot = tx.enlist(last, pivot=True)
        for code in (prepared, echo, Hold, Charge):
            step = tx.enlist(code, value=step, after=[])
    work_off()

    assert step["value"]["value"]["value"].result(wait=0) == pivot.result()


@pytest.mark.parametrize("is_used", [False, True])
@pytest.mark.parametrize("source", [prepared, Charge, Hold])
def test_result_survives_a_lost_vote(source, is_used):
    with by_workers(participants="test.*"), handed_over() as tx:
        step = tx.enlist(source)
        if is_used:
            step = tx.enlist(echo, value=step)
    prepare_and_lose_vote(tx)
    work_off()

    assert [step.result(wait=0)] == values_of("make")


@pytest.mark.parametrize(("is_used", "outcome"), [(False, "committed"), (True, "aborted")])
def test_without_its_copy_a_prepared_result_is_known_only_after_the_commit(is_used, outcome):
    with by_workers(participants="test.*"), handed_over() as tx:
        step = tx.enlist(prepared)
        tx.enlist(echo, value=step if is_used else 1)
    prepare_and_lose_vote(tx)
    Barrier.objects.using("bank_b").all().delete()
    work_off()

    assert tx.result("applied", wait=0) == outcome
    assert values_of("echo") == ([] if is_used else [1])
    assert is_used or [step.result()] == values_of("make")


def test_branch_stays_prepared_if_the_copy_is_rejected():
    ledger.execute("bank_b", "ALTER TABLE concord_barrier ADD CONSTRAINT no CHECK (op = 'result')")
    try:
        with distributed_transaction("checkout") as tx:
            step = tx.enlist(echo, value=tx.enlist(prepared))
    finally:
        ledger.sweep_prepared("bank_b")
        ledger.execute("bank_b", "ALTER TABLE concord_barrier DROP CONSTRAINT no")
    assert [step.result()] == values_of("make")


@pytest.mark.parametrize("size", [0, 70_000])
def test_unstorable_result_commits_and_fails_only_when_read(size):
    with distributed_transaction("checkout") as tx:
        step = tx.enlist(unstorable, size=size)
        nothing = tx.enlist("test.a.add", cents=1)

    assert nothing.result() is None
    assert not Barrier.objects.using("bank_a").exists()
    with pytest.raises(ResultUnavailable):
        step.result()


@pytest.mark.parametrize("source", [unstorable, Charge])
def test_unusable_reference_aborts_without_running_the_step(anywhere, source):
    with handed_over() as tx:
        step = tx.enlist(echo, value=tx.enlist(source)["missing"])
    work_off()

    with pytest.raises(TransactionAborted) as caught:
        step.result()
    assert caught.value.exception_class == "ResultUnavailable"
    assert tx.result("applied", wait=0) == "aborted"
    assert values_of("echo") == []


def test_three_phase_commit_has_results_but_no_references():
    with distributed_transaction("checkout", protocol="3pc") as tx:
        step = tx.enlist(prepared)
        with pytest.raises(InvalidArgument):
            tx.enlist(echo, value=step)
    assert [step.result()] == values_of("make")


@pytest.mark.parametrize(
    ("misuse", "text"),
    [
        (lambda tx, step: tx.publish("emails", {"id": step["id"]}), "a step's result"),
        (lambda tx, step: tx.add("sold", step["id"]), "a step's result"),
        (lambda tx, step: handed_over().enlist(echo, value=step), "another transaction"),
        (lambda tx, step: tx.enlist(echo, value=tx.enlist(last)), "runs last"),
        (lambda tx, step: tx.enlist(echo, value=[step, object()]), "of type object"),
        (lambda tx, step: tx.enlist(Hold, **{"concord.references": []}), "reserved"),
        (lambda tx, step: f"order-{step['id']}", "not a value"),
        (lambda tx, step: step["id"] or 1, "not a value"),
        (lambda tx, step: step[1:], "a str or an int"),
        (lambda tx, step: step.result(), "not submitted"),
    ],
)
def test_misuse_is_rejected_at_once(misuse, text):
    tx = handed_over()
    with pytest.raises(InvalidArgument, match=text):
        misuse(tx, tx.enlist(prepared))


@participant("test.result.nests", using="bank_b")
def nests(ctx):
    with distributed_transaction("inner") as tx:
        tx.enlist("test.a.add", cents=1)
    return 7


def test_step_with_a_nested_transaction_can_be_referred_to(anywhere):
    with handed_over() as tx:
        step = tx.enlist(at_home, value=tx.enlist(nests))
    work_off()

    assert step["value"].result(wait=0) == 7
    assert ledger.amount("bank_a") == 101


def test_async_caller_reads_results():
    async def run():
        async with distributed_transaction("checkout") as tx:
            step = tx.enlist(echo, value=tx.enlist(prepared))
        return await step.aresult()

    assert [asyncio.run(run())] == values_of("make")


def test_results_are_encrypted_and_follow_a_key_rotation(use_keys, empty_stores):
    def run():
        with distributed_transaction("checkout", key="one") as tx:
            step = tx.enlist(Hold, value=tx.enlist(prepared))
            tx.enlist("test.a.add", cents=1)
        return step.result()

    def stored():
        tables = (Branch.objects, Event.objects, Barrier.objects.using("bank_b"))
        return repr([list(table.values()) for table in tables])

    use_keys("old")
    first = run()
    assert first["value"]["id"] not in stored()
    use_keys("new", "old")
    assert reencrypt()[0] == 0
    use_keys("new")

    assert "1:old:" not in stored()
    assert run() == first


def test_driver_of_the_testing_kit_passes_results():
    branch = BranchDriver(Hold.name, retry_timeout_s=5).branch({})
    branch.prepare()
    branch.commit()

    assert [branch.result()] == values_of("confirm") == values_of("make")
