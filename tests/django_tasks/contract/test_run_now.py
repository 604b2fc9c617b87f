"""`run_now` ends a task's delay, and changes nothing else."""

from datetime import timedelta

import pytest
from django.db import transaction
from django.utils import timezone

from coordination.django_tasks import TaskCancelled, cancel, due_requests, retry, run_now
from coordination.django_tasks.heartbeats_and_pruning import ResultMaintainer
from coordination.django_tasks.operator.states import listed_tasks
from coordination.django_tasks.reconciliation.reconciler import TaskReconciler
from coordination.django_tasks.tables import RUN_NOW, TaskRow
from coordination.django_tasks.task_handler import TaskHandler
from coordination.exceptions import InvalidArgument
from coordination.queues.client import acknowledgements
from coordination.queues.client.attempt import HandlerAttempt
from coordination.queues.client.execution.attempt_runner import AttemptRunner
from tests.support.databases import ALIASES
from tests.support.django_tasks import task_bodies, unique_tasks
from tests.support.django_tasks.task_queues import attempt_next, finished, fork_until, summary
from tests.support.queues.consumption import balanced, one
from tests.support.queues.encryption import use_keys
from tests.support.threads import at_once
from tests.support.waiting import until

pytestmark = [
    pytest.mark.django_db(transaction=True, databases=ALIASES),
    pytest.mark.cases(oldest=1),
]

DAY = timedelta(days=1)


@pytest.fixture
def q(every_store, name):
    """A queue whose retries are due in half an hour or more."""
    queue = every_store.queue(name)
    queue.redeclare(max_attempts=3, backoff=3600, backoff_max=3600)
    return every_store.queue(name)


@pytest.fixture
def scripted(name, tmp_path):
    path = str(tmp_path / "calls")
    return lambda *steps: task_bodies.scripted.using(queue_name=name).enqueue(path, steps)


def row_of(backend):
    return TaskRow.objects.using(backend.database).get()


def fail_without_settling(backend, q):
    """Run the next task, and return the call that completes its worker's job."""
    handler = TaskHandler(ResultMaintainer(backend.database))
    outcome = AttemptRunner(handler).run(HandlerAttempt(one(q)))
    return lambda: acknowledgements.settle(q.store, q.declared, [outcome])


def test_task_runs_now_with_the_attempts_that_it_has_left(every_store, name, q, scripted):
    result = scripted("fail", 3600, "fail", "fail")
    assert run_now(result.id) is False
    attempt_next(every_store, name)

    for attempts in 1, 1, 2:
        assert run_now(result.id) is True
        assert summary(result) == ["READY", attempts, *[ValueError] * attempts]
        row = row_of(every_store)
        assert (row.retries, row.has_obsolete_message, RUN_NOW in row.call) == (0, False, False)
        assert row.next_attempt_at <= timezone.now()
        attempt_next(every_store, name)

    assert summary(result) == ["FAILED", 3, *[ValueError] * 3]
    assert run_now(result.id) is False
    balanced(q)


def test_scheduled_task_wakes_a_worker_and_shows_as_waiting(anywhere, name, worker):
    task = task_bodies.add.using(queue_name=name, run_after=timezone.now() + DAY)
    first, second, untouched = (task.enqueue(number) for number in range(3))
    assert run_now(first.id)
    assert not run_now(first.id)
    states = dict(listed_tasks(anywhere.database).values_list("pk", "state"))
    assert states == {first.id: "waiting", second.id: "scheduled", untouched.id: "scheduled"}
    worker(anywhere)
    finished(first)

    assert run_now(second.id)

    assert summary(finished(second)) == ["SUCCESSFUL", 1]
    assert summary(untouched) == ["READY", 0]


def test_call_takes_effect_only_with_its_transaction(every_store, name, q, scripted):
    result = scripted("fail", "return")
    attempt_next(every_store, name)
    with transaction.atomic(using=every_store.database):
        assert run_now(result.id)
        transaction.set_rollback(True, using=every_store.database)
    TaskReconciler(every_store).step()
    assert q.reserve() == []

    with transaction.atomic(using=every_store.database):
        assert run_now(result.id)

    attempt_next(every_store, name)
    assert summary(result) == ["SUCCESSFUL", 2, ValueError]


def test_task_can_be_enqueued_and_made_due_in_one_transaction(anywhere, name):
    task = task_bodies.add.using(queue_name=name, run_after=timezone.now() + DAY)
    with transaction.atomic(using=anywhere.database):
        result = task.enqueue()
        assert run_now(result.id)
    assert one(anywhere.queue(name)).id == result.id


def test_call_waits_for_a_worker_that_still_holds_the_message(
    every_store, name, q, scripted, monkeypatch
):
    result = scripted("fail", "return")
    settle = fail_without_settling(every_store, q)
    monkeypatch.setattr(due_requests, "SETTLE_WAIT_S", 60)

    def settle_after_request():
        until(lambda: row_of(every_store).must_become_due)
        settle()

    at_once(lambda: run_now(result.id), settle_after_request)

    attempt_next(every_store, name)
    assert summary(result) == ["SUCCESSFUL", 2, ValueError]


def test_sweeper_keeps_a_request_until_the_message_is_settled(
    every_store, name, q, scripted, monkeypatch
):
    result = scripted("fail", "return")
    settle = fail_without_settling(every_store, q)
    monkeypatch.setattr(due_requests, "SETTLE_WAIT_S", 0)
    assert run_now(result.id)
    TaskReconciler(every_store).step()
    settle()

    TaskReconciler(every_store).step()

    attempt_next(every_store, name)
    assert summary(result) == ["SUCCESSFUL", 2, ValueError]


def test_request_of_a_killed_caller_does_not_end_a_later_delay(anywhere, name, scripted, tmp_path):
    q = anywhere.queue(name)
    result = scripted(3600, 3600)
    attempt_next(anywhere, name)
    fork_until("task.change.after", lambda: run_now(result.id), tmp_path).kill()
    q.store.make_due(q.declared, [result.id])  # as if its time had come
    attempt_next(anywhere, name)

    TaskReconciler(anywhere).step()

    assert q.reserve() == []
    assert not row_of(anywhere).has_obsolete_message


def test_concurrent_calls_run_the_task_once(every_store, name, q, scripted):
    result = scripted("fail", "fail")
    attempt_next(every_store, name)

    assert any(at_once(*[lambda: run_now(result.id)] * 3))

    attempt_next(every_store, name)
    assert q.reserve(wait=0.1) == []
    assert summary(result) == ["READY", 2, ValueError, ValueError]


@pytest.mark.cases(ci=1)
def test_cancel_wins_a_race_and_a_retried_task_can_run_now(every_store, name, q, scripted, worker):
    result = scripted("fail", "fail", "return")
    attempt_next(every_store, name)
    assert at_once(lambda: cancel(result.id), lambda: run_now(result.id))[0]
    assert not run_now(result.id)
    assert retry(result.id)
    worker(every_store)
    until(lambda: summary(result) == ["READY", 2, ValueError, TaskCancelled, ValueError])

    assert run_now(result.id)

    assert summary(finished(result))[:2] == ["SUCCESSFUL", 3]


def test_unique_task_stands_in_for_callers_that_ask_for_now(anywhere, name):
    now = unique_tasks.index.using(queue_name=name)
    tomorrow = now.using(run_after=timezone.now() + DAY)
    result = tomorrow.enqueue("a")

    assert run_now(result.id)

    assert now.enqueue("a").id == result.id
    assert tomorrow.enqueue("a").id != result.id
    attempt_next(anywhere, name)
    assert summary(result) == ["SUCCESSFUL", 1]


def test_rabbitmq_drops_the_delayed_message(rabbitmq_queues, backend, name, scripted):
    tasks = backend(rabbitmq_queues)
    q = tasks.queue(name)
    result = scripted(2, "reject")
    attempt_next(tasks, name)
    assert run_now(result.id)
    attempt_next(tasks, name)

    until(lambda: not q.reserve(wait=0.2) and q.stats().extra["duplicates"] == 1)

    assert summary(result)[:2] == ["FAILED", 1]
    assert q.stats().dead == 1


def test_unknown_and_invalid_ids(database):
    assert run_now("unknown") is False
    with pytest.raises(InvalidArgument):
        run_now(7)


def test_copy_on_rabbitmq_is_encrypted(rabbitmq_queues, backend, name, scripted, settings):
    use_keys(settings, "k1")
    tasks = backend(rabbitmq_queues)
    q = tasks.queue(name)
    result = scripted(3600, "secret")
    attempt_next(tasks, name)

    assert run_now(result.id)

    (stored,) = until(lambda: q.store.reserve(q.declared, op="op", count=1, result_ttl_ms=1)[0])
    assert "secret" not in stored.body
    q.nack(stored.receipt, delay=0)
    assert one(q).body["args"][1] == [3600, "secret"]
