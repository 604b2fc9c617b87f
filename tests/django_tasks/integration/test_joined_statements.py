"""On PostgreSQL, a task starts with its reserve and its result commits with its ack."""

import threading
from concurrent.futures import ThreadPoolExecutor
from datetime import timedelta

import pytest
from django.db import transaction
from django.db.models import F

from coordination.django_tasks import results
from coordination.django_tasks.heartbeats_and_pruning import ResultMaintainer
from coordination.django_tasks.message_body import serialize_call
from coordination.django_tasks.results import WorkerVanished
from coordination.django_tasks.tables import TaskRow
from coordination.django_tasks.task_handler import TaskHandler
from coordination.exceptions import OutcomeUnknown
from coordination.queues.client import op_ids
from coordination.queues.client.attempt import HandlerAttempt
from coordination.queues.client.consumer import prepared_consumer
from coordination.queues.client.consumer_options import ConsumerOptions
from coordination.queues.client.delivery import Delivery
from coordination.queues.client.execution.settler import MessageSettler
from coordination.queues.client.lease_renewal import MessageLeaseRenewer
from coordination.queues.client.reservation import Reservation
from coordination.queues.stores.companions import with_companion
from coordination.security.project_identity import HEADER, ProjectIdentity
from coordination.testing.child_processes import die, start
from tests.support.connections.pool_statements import interrupt_once
from tests.support.databases import ALIASES
from tests.support.django_tasks import task_bodies
from tests.support.django_tasks.task_queues import summary
from tests.support.queues.consumption import balanced
from tests.support.waiting import pass_time, until

pytestmark = pytest.mark.django_db(transaction=True, databases=ALIASES)

RESERVE = "concord_queue_reserve"
SETTLE = "concord_queue_settle"


@pytest.fixture
def q(database, name):
    return database.queue(name)


@pytest.fixture
def add(database, name):
    return task_bodies.add.using(queue_name=name)


def drain(q):
    """Run a worker until the queue is empty."""
    stop = threading.Event()
    handler = TaskHandler(ResultMaintainer("default"))
    with prepared_consumer(q, handler, ConsumerOptions()) as run, ThreadPoolExecutor(1) as pool:
        running = pool.submit(run, stop)
        try:
            until(lambda: q.stats().held == 0)
        finally:
            stop.set()
        running.result()
    balanced(q)


class SteppedWorker:
    """A worker whose steps the test takes. It renews no lease."""

    def __init__(self, q):
        self._q = q
        self.handler = TaskHandler(ResultMaintainer("default"))
        self.settler = MessageSettler(
            q, self.handler, MessageLeaseRenewer(q), None, threading.Event()
        )

    def reserve(self, count=1, *, dispatches=True, idle_workers=None):
        q = self._q
        companion = self.handler.before_reserve(q.store, q.declared, idle_workers=idle_workers)
        store = with_companion(q.store, companion)
        batch = Reservation(store, q.declared, op=op_ids.new(), count=count, wait_s=20).run()
        attempts = [
            HandlerAttempt(Delivery(q, m, trusted_until=batch.trusted_until))
            for m in batch.messages
        ]
        if dispatches:
            self.handler.before_dispatch(attempts, companion)
        return attempts


def state(result):
    result.refresh()
    return result.status, result.attempts


def test_results_take_no_statement_of_their_own(q, add, statements):
    enqueued = [add.enqueue(number) for number in range(20)]
    statements.clear()
    drain(q)

    assert all(RESERVE in sql or SETTLE in sql for sql in statements if "concord_task" in sql)
    for number, result in enumerate(enqueued):
        assert state(result) == ("SUCCESSFUL", 1)
        assert result.return_value == number
        assert result.enqueued_at <= result.started_at <= result.finished_at


@pytest.mark.cases(ci=1)
@pytest.mark.parametrize(
    ("function", "moment", "status", "attempts"),
    [
        (RESERVE, "after", "RUNNING", 2),
        (SETTLE, "before", "RUNNING", 2),
        (SETTLE, "after", "SUCCESSFUL", 1),
    ],
)
def test_result_agrees_with_the_queue_after_a_kill(
    q, add, monkeypatch, function, moment, status, attempts
):
    q.redeclare(visibility=1)
    result = add.enqueue(1)

    def killed_worker():
        interrupt_once(monkeypatch, function, **{moment: die})
        drain(q)

    start(killed_worker).wait_until_killed()
    assert state(result) == (status, 1)
    assert q.stats().held == (status == "RUNNING")
    q.redeclare(visibility=60)
    drain(q)
    assert state(result) == ("SUCCESSFUL", attempts)
    assert len(result.errors) == attempts - 1


@pytest.mark.parametrize("function", ["concord_task_enqueue", RESERVE, SETTLE])
def test_lost_reply_costs_no_attempt(q, add, monkeypatch, django_assert_num_queries, function):
    lost = []

    def lose_reply():
        lost.append(function)
        raise OutcomeUnknown("the reply was lost")

    interrupt_once(monkeypatch, function, after=lose_reply)
    worker = SteppedWorker(q)
    with django_assert_num_queries(0):
        result = add.enqueue(1)
        (attempt,) = worker.reserve(2)
        worker.handler(attempt)
        worker.settler.ack([attempt])

    assert lost
    assert state(result) == ("SUCCESSFUL", 1)
    assert (result.errors, q.stats().held) == ([], 0)


def test_first_success_counts_although_its_lease_was_lost(q, add):
    q.redeclare(visibility=0.1)
    result = add.enqueue(1)
    worker = SteppedWorker(q)
    (late,) = worker.reserve()
    worker.handler(late)
    (current,) = worker.reserve()
    worker.handler(current)

    worker.settler.ack([late])
    assert state(result) == ("SUCCESSFUL", 2)
    assert q.stats().held == 1
    worker.settler.ack([current])
    assert TaskRow.objects.get().finished_at == result.finished_at
    assert q.stats().held == 0


def test_release_after_a_lost_lease_leaves_the_next_attempt_running(q, add):
    q.redeclare(visibility=0.1)
    result = add.enqueue(1)
    worker = SteppedWorker(q)
    late = worker.reserve()
    worker.handler(*worker.reserve())

    worker.settler.release(late)
    assert state(result) == ("RUNNING", 2)


@pytest.mark.parametrize("dispatches", [True, False])
def test_released_task_has_never_started(q, add, dispatches):
    result = add.enqueue(1)
    worker = SteppedWorker(q)
    attempts = worker.reserve(dispatches=dispatches)
    assert state(result) == ("RUNNING", 1)

    worker.settler.release(attempts)
    assert state(result) == ("READY", 0)
    assert (result.started_at, result.errors, q.stats().ready) == (None, [], 1)


def test_reserve_does_not_start_the_task_of_another_project(q, add):
    call = serialize_call(add, [1], {})
    id_ = q.publish(call, headers={HEADER: ProjectIdentity("staging").text()})
    results.insert(results.new_row(id_, call), using="default")

    assert SteppedWorker(q).reserve()
    assert TaskRow.objects.get().status == "READY"


def test_locked_result_does_not_block_the_queue(q, add):
    locked = add.enqueue(1)
    free = add.enqueue(2)
    with transaction.atomic():
        TaskRow.objects.select_for_update().get(pk=locked.id)
        assert len(SteppedWorker(q).reserve(2)) == 2
    assert (state(locked), state(free)) == (("READY", 0), ("RUNNING", 1))


def test_heartbeats_and_pruning_use_no_connection_of_django(q, add, django_assert_num_queries):
    add.enqueue(1)
    add.enqueue(2)
    (running,) = SteppedWorker(q).reserve()
    TaskRow.objects.update(forget_at="2000-01-01T00:00Z", heard_until="2000-01-01T00:00Z")
    maintainer = ResultMaintainer("default")
    maintainer.add({running.delivery.receipt: running.delivery.id})

    with django_assert_num_queries(0):
        maintainer.step()
    assert TaskRow.objects.get().pk == running.delivery.id


@pytest.mark.cases(ci=1)
@pytest.mark.parametrize("heartbeat", ["none", "at once", "late"])
def test_crash_leaves_no_error_on_a_task_that_was_only_prefetched(q, add, heartbeat):
    q.redeclare(visibility=0.2)
    assigned, prefetched = add.enqueue(), add.enqueue()
    worker = SteppedWorker(q)
    worker.reserve(2, idle_workers=1)
    if heartbeat != "none":
        # No message waits in a worker for 15 seconds. "At once" must hold on a slow machine too.
        age = timedelta(seconds=15 if heartbeat == "late" else -15)
        TaskRow.objects.update(heard_until=F("heard_until") - age)
        worker.handler._maintainer.step()
    pass_time(0.2)
    q.redeclare(visibility=30)
    drain(q)

    blamed = ["SUCCESSFUL", 2, WorkerVanished]
    assert summary(assigned) == blamed
    assert summary(prefetched) == (blamed if heartbeat == "late" else ["SUCCESSFUL", 1])
