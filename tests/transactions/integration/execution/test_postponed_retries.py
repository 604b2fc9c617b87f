"""A worker leaves the next attempt of a failed step to the sweeper, and runs other work first."""

import threading
from functools import partial

import pytest

from coordination import distributed_transaction
from coordination.base.celery_api import application
from coordination.base.observer.tables import Event
from coordination.runtime.attempt_context import run_attempt, run_worker_job
from coordination.transactions.core.types import ATTEMPTS_MAX
from coordination.transactions.messaging import backpressure, branch_requests
from coordination.transactions.recovery import sweeper
from coordination.transactions.stores.backends import store
from coordination.transactions.stores.tables import Branch
from coordination.workers.celery import local_workers
from tests.support.databases import WITH_LEDGERS
from tests.support.transactions import broker
from tests.support.transactions.external_steps import Retried, lose_reply, new_provider, provider
from tests.support.transactions.ledger import amount, execute
from tests.support.transactions.recovery import row
from tests.support.transactions.result_steps import (
    Charge,
    Hold,
    at_home,
    last,
    no_calls,
    prepared,
    values_of,
)
from tests.support.transactions.saga_runs import DUE, by_workers, deliver, taken
from tests.support.waiting import until

__all__ = ["new_provider", "no_calls"]

pytestmark = WITH_LEDGERS
RETRIES_DUE = "UPDATE concord_branch SET next_at = now() WHERE next_at IS NOT NULL"


def work():
    while messages := taken():
        run_worker_job(partial(deliver, messages))


def sweep():
    execute("default", DUE)
    execute("default", RETRIES_DUE)
    sweeper.sweep_once()


def submit(code, *, protocol="2pc", **args):
    with distributed_transaction("order", protocol=protocol, wait=False, deadline=3600) as tx:
        tx.enlist(code, **args)
    return tx


@pytest.mark.parametrize("code", [prepared, at_home, last, Charge, Hold])
def test_worker_makes_one_attempt_for_each_request(code):
    with by_workers(participants="test.*"):
        tx = submit(code, failures=2)

    work()
    assert len(values_of("make")) == 1
    branch = Branch.objects.get(transaction=tx.gid)
    assert (branch.vote, branch.last_error) == (None, "ConnectionError: bad gateway")
    assert (row(tx.gid).next_at - branch.next_at).total_seconds() < 1

    for attempts in (2, 3):
        sweep()
        work()
        assert len(values_of("make")) == attempts
    assert tx.result("applied", wait=0) == "committed"


def test_sibling_stays_prepared_while_a_branch_waits():
    with (
        by_workers(participants="test.*"),
        distributed_transaction("order", wait=False, deadline=60) as tx,
    ):
        tx.enlist("test.a.add", cents=1)
        tx.enlist(prepared, failures=1)

    work()
    assert list(Branch.objects.order_by("seq").values_list("vote", flat=True)) == ["yes", None]
    sweep()
    work()

    assert (tx.result("applied", wait=0), amount("bank_a")) == ("committed", 101)


def test_task_that_does_not_wait_leaves_its_inline_retry():
    tx = run_attempt(partial(submit, Charge, failures=1))
    assert len(values_of("make")) == 1

    sweep()
    work()

    assert tx.result("applied", wait=0) == "committed"


@pytest.mark.cases(ci=1)
@pytest.mark.parametrize("crashes", [0, ATTEMPTS_MAX])
def test_only_attempts_without_a_recorded_failure_count_as_crashes(crashes):
    with by_workers(participants="test.*"):
        tx = submit(Charge, failures=ATTEMPTS_MAX + 2)
    for _ in range(ATTEMPTS_MAX + 2):
        work()
        sweep()
    execute("default", "UPDATE concord_branch SET attempts = attempts + %s", crashes)

    work()

    assert row(tx.gid).outcome == ("aborted" if crashes else "committed")


def test_compensation_does_not_inherit_the_backoff_of_its_action():
    with by_workers(participants="test.*"):
        tx = submit(Charge, protocol="saga", failures=1_000)
    for _ in range(4):
        work()
        sweep()
    tx.cancel()

    (claimed,) = store().claim(tx.gid, [1])

    assert claimed.attempt == 1


def test_sweeper_returns_when_a_retry_is_due():
    with by_workers(participants="test.*"):
        tx = submit(Charge)
    execute("default", "UPDATE concord_branch SET next_at = now() + interval '10 minutes'")
    execute("default", DUE)

    store().lease_due(limit=1, base_ms=10**9, cap_ms=10**9)

    assert row(tx.gid).next_at == Branch.objects.get().next_at


def test_cancel_does_not_wait_for_the_next_attempt():
    provider.script = [lose_reply]
    with by_workers(participants="test.*"):
        tx = submit(Retried, protocol="saga")
    work()
    execute("default", "UPDATE concord_branch SET next_at = now() + interval '1 minute'")

    tx.cancel()
    work()

    assert len(provider.refunds) == 1


def test_few_retries_wait_in_celerys_queue_before_other_work(monkeypatch):
    monkeypatch.setattr(branch_requests, "worker_backlog", backpressure.WorkerBacklog())
    with by_workers(participants="test.*"):
        for _ in range(backpressure.RETRIES_WAITING_MAX + 5):
            submit(Charge, failures=1_000)
        work()
        healthy = submit("test.a.add", cents=1)
        taken()

    sweep()

    gids = [message.kwargs["gid"] for message in broker.messages("bank.prepare")]
    assert healthy.gid in gids
    assert 1 < len(gids) <= backpressure.RETRIES_WAITING_MAX + 1
    assert Event.objects.filter(kind="branch.sent").count() == len(gids)


def test_retries_that_hang_leave_the_sweepers_other_threads_free(monkeypatch):
    count = local_workers.THREADS + 1
    release = threading.Event()
    provider.script = [lose_reply] * count
    with by_workers(participants="test.*"):
        for _ in range(count):
            submit(Retried, protocol="saga")
        work()
        healthy = submit("test.a.add", cents=1)
        taken()
    provider.script = [lambda ctx: release.wait(60)] * count
    execute("default", "UPDATE concord_transaction SET next_at = 'infinity'")
    monkeypatch.setattr(application, "has_broker", lambda: False)

    with local_workers.unless_broker(finish_queued=True):
        try:
            execute("default", f"{DUE} AND gid <> %s", healthy.gid)
            execute("default", RETRIES_DUE)
            sweeper.sweep_once()
            until(lambda: len(provider.charges) == count + local_workers.THREADS)
            execute("default", f"{DUE} AND gid = %s", healthy.gid)
            sweeper.sweep_once()

            assert healthy.result("applied", wait=30) == "committed"
        finally:
            release.set()
