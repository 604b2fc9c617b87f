"""After its deadline, a caller finishes the running step and leaves slow work to the sweeper."""

import asyncio

import pytest

from coordination import TransactionAborted, distributed_transaction
from coordination.runtime import deadlines
from coordination.transactions.client.supervision import GRACE_MS
from tests.support.databases import WITH_LEDGERS
from tests.support.transactions.external_steps import (
    Authorize,
    Charge,
    Local,
    commit,
    decline,
    lose_reply,
    new_provider,
    provider,
    recover,
)
from tests.support.transactions.recovery import row
from tests.support.transactions.saga_runs import by_workers
from tests.support.waiting import pass_time, until

__all__ = ["new_provider"]

pytestmark = WITH_LEDGERS

DEADLINE_S = 2
PAST_GRACE_S = GRACE_MS / 1000 + 0.1


def checkout(*steps, protocol="saga"):
    tx = distributed_transaction("checkout", protocol=protocol, deadline=DEADLINE_S)
    for number, step in enumerate(steps):
        tx.enlist(step, number=number)
    return tx


def succeed(ctx):
    pass


def late(then, by_s=PAST_GRACE_S):
    def step(ctx):
        pass_time(ctx.remaining + by_s)
        then(ctx)

    return step


def slow(then, seconds):
    def step(ctx):
        pass_time(seconds)
        then(ctx)

    return step


def extend_grace(monkeypatch):
    """Leave time to record a step that ends within the grace period, which gets no clean-up."""
    monkeypatch.setattr("coordination.transactions.client.supervision.GRACE_MS", 10_000)


def acommit(tx):
    async def run():
        async with tx:
            pass

    asyncio.run(run())


def finish_in_background(tx):
    with by_workers(participants="test.*"):
        until(lambda: recover() or row(tx.gid).ended_at)


def logged_errors(caplog):
    assert "the database sent no answer" not in caplog.text
    return [record.exc_info[0] for record in caplog.records if record.exc_info]


@pytest.mark.cases(ci=1)
@pytest.mark.parametrize(
    ("code", "protocol", "run", "by_s"),
    [
        (Charge, "saga", commit, 0.01),
        (Charge, "saga", commit, PAST_GRACE_S),
        (Charge, "saga", acommit, PAST_GRACE_S),
        (Authorize, "2pc", commit, PAST_GRACE_S),
    ],
)
def test_late_caller_starts_no_external_compensation(
    code, protocol, run, by_s, caplog, monkeypatch
):
    if by_s < PAST_GRACE_S:
        extend_grace(monkeypatch)
    provider.script = [late(lose_reply, by_s)]
    tx = checkout(code, protocol=protocol)

    with pytest.raises(TransactionAborted):
        run(tx)

    assert provider.refunds == []
    assert logged_errors(caplog) == [TimeoutError]
    finish_in_background(tx)
    assert len(provider.refunds) == 1


def test_compensation_that_outlasts_the_deadline_is_the_callers_last(monkeypatch):
    extend_grace(monkeypatch)
    provider.script = [succeed, decline]
    provider.refund_script = [slow(succeed, DEADLINE_S)]
    tx = checkout(Charge, Charge)

    with pytest.raises(TransactionAborted):
        commit(tx)

    assert len(provider.refunds) == 1
    finish_in_background(tx)
    assert [key for key, _ in provider.refunds] == provider.charges[::-1]


def test_late_caller_starts_no_external_step_after_the_pivot():
    provider.script = [late(succeed)]
    tx = checkout()
    tx.enlist(Charge, pivot=True)
    tx.enlist(Charge, number=1)

    commit(tx)

    assert len(provider.charges) == 1
    finish_in_background(tx)
    assert len(provider.charges) == 2


def test_external_step_that_never_started_does_not_delay_local_compensations():
    provider.script = [succeed, late(lose_reply)]

    with pytest.raises(TransactionAborted):
        commit(checkout(Local, Local, Charge))

    assert [key for key, _ in provider.refunds] == provider.charges[:1]


@pytest.mark.cases(ci=1)
@pytest.mark.parametrize(("then", "failures"), [(succeed, 0), (lose_reply, 1)])
def test_local_compensation_that_outlasts_the_cleanup_keeps_its_result(then, failures, caplog):
    provider.script = [succeed, succeed, late(decline)]
    provider.refund_script = [slow(then, deadlines.CLEANUP_S + 0.1)]
    tx = checkout(Local, Local, Local)

    with pytest.raises(TransactionAborted):
        commit(tx)

    assert len(provider.refunds) == 1
    assert logged_errors(caplog) == [TimeoutError] * failures
    finish_in_background(tx)
    assert len(provider.refunds) == 2 + failures
