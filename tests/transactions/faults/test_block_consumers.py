"""With ATOMIC_DATABASES, atomic consumers and tasks take effect exactly once in all of them."""

import os
import signal
from contextlib import suppress
from functools import partial

import pytest
from django.db import OperationalError, connections

from coordination.queues.client.attempt import HandlerAttempt
from coordination.transactions.block import deadlock_check
from coordination.transactions.stores.tables import Transaction
from tests.support.queues import agents
from tests.support.queues.consumption import one
from tests.support.transactions.block.atomic_jobs import attempt
from tests.support.transactions.block.writes import (
    assert_audited,
    four_ledgers,
    list_databases,
    recorded,
    visible,
)
from tests.support.transactions.branch_modes import LITE
from tests.support.transactions.crashes.grid_runner import _come_to, _start, all_ended
from tests.support.transactions.ledger import execute
from tests.support.transactions.saga_runs import EXPIRED
from tests.support.waiting import until

__all__ = ["four_ledgers"]
pytestmark = pytest.mark.django_db(transaction=True, databases="__all__")

BOTH = ("default", "bank_a")
#: The first database of a pair has the inbox.
INBOXES = {
    "default_last": BOTH,
    "last_agent": ("bank_a", "default"),
    "both_prepared": ("bank_a", "bank_b"),
    "last_resource": (LITE, "bank_a"),
}


def test_failed_attempts_and_failed_commits_leave_nothing(job_on, settings, tmp_path):
    list_databases(settings, *BOTH)
    job = job_on("default")
    job.queue.redeclare(backoff=0.001)
    job.send(BOTH, ["SELECT 1 / 0", "NOTIFY cannot_be_prepared"])
    connections.close_all()
    worker = agents.start(tmp_path / "log", lambda _: job.run_worker())
    try:
        until(job.has_succeeded)
    finally:
        worker.kill()

    assert visible(*BOTH) == [101, 101]
    assert sorted(recorded().values_list("outcome", "name")) == [
        ("aborted", job.label),
        ("committed", job.label),
    ]


def test_redelivered_message_takes_effect_once(job_on, settings):
    list_databases(settings, *BOTH)
    job = job_on("bank_a")
    job.send(BOTH)
    for _ in range(2):
        delivery = one(job.queue)
        assert attempt(job, delivery)
        delivery.nack(delay=0)

    assert visible(*BOTH) == [101, 101]


def redeliver(job):
    """Handle the message as a consumer does, and return whether it was acked."""
    delivery = one(job.queue)
    with suppress(OperationalError):
        if attempt(job, delivery):
            delivery.ack()
            return True
    delivery.nack(delay=0)
    return False


@pytest.mark.cases(ci=1)
@pytest.mark.parametrize("pair", INBOXES.values(), ids=INBOXES)
def test_worker_killed_at_each_step_of_the_commit(pair, job_on, settings, tmp_path, monkeypatch):
    # An attempt that waits for a prepared row must free SQLite, which recovery needs.
    monkeypatch.setattr(deadlock_check, "SUSPECT_AFTER_S", 0.4)
    list_databases(settings, *pair)
    job = job_on(pair[0])
    job.queue.redeclare(max_attempts=1000)  # a consumer would not count postponed attempts
    job.send(pair)
    delivery = one(job.queue)
    assert os.waitpid(_start(partial(job.handler, HandlerAttempt(delivery)), tmp_path), 0)[1] == 0
    delivery.ack()
    steps = sorted(path.stem for path in tmp_path.glob("*.hit"))
    assert {"branch.prepare.after", "branch.finish.before", "queue.atomic.after"} <= set(steps)

    for balance, step in enumerate(steps, start=102):
        job.send(pair)
        delivery = one(job.queue)
        _come_to(step, signal.SIGKILL, partial(job.handler, HandlerAttempt(delivery)), tmp_path)
        delivery.nack(delay=0)  # as if its lease had expired
        unfinished = list(Transaction.objects.filter(ended_at=None).values_list("gid", flat=True))

        # The next attempt comes before recovery, whose prepared rows it may have to wait for.
        early = _start(partial(redeliver, job), tmp_path)
        until(partial(has_ended_or_waits, early))
        execute("default", f"{EXPIRED} AND gid = ANY(%s)", unfinished)
        until(all_ended)
        assert os.waitpid(early, 0)[1] == 0, step
        until(lambda: not job.queue.stats().held or redeliver(job))

        assert visible(*pair) == [balance, balance], step
        assert job.has_succeeded(), step
    until(all_ended)
    assert_audited()


def has_ended_or_waits(pid):
    has_ended = os.waitid(os.P_PID, pid, os.WEXITED | os.WNOHANG | os.WNOWAIT)
    return has_ended or execute("default", "SELECT 1 FROM pg_locks WHERE NOT granted")
