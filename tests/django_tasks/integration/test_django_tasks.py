"""`QueueBackend` enqueues Django tasks as messages and stores their results."""

from __future__ import annotations

from collections.abc import Iterator
from datetime import timedelta
from typing import Any

import pytest
from asgiref.sync import async_to_sync
from django.conf import settings as django_settings
from django.contrib.auth.models import Group
from django.db import transaction
from django.utils import timezone
from pytest_django import Settings

from coordination import distributed_transaction, participant, queue
from coordination.django_tasks.backend import QueueBackend
from coordination.django_tasks.core import attempt_rules
from coordination.django_tasks.framework import (
    InvalidTask,
    TaskResult,
    TaskResultDoesNotExist,
    TaskResultStatus,
    task,
    task_backends,
    task_enqueued,
    task_finished,
    task_started,
)
from coordination.django_tasks.publishing import message_priority
from coordination.django_tasks.tables import TaskRow
from coordination.transactions.participants.context import Context
from tests.support.databases import ALIASES
from tests.support.django_tasks import task_bodies
from tests.support.django_tasks.task_queues import (
    Backend,
    attempt_next,
    run_all_tasks,
)
from tests.support.queues.consumption import one

pytestmark = [
    pytest.mark.django_db(transaction=True, databases=ALIASES),
    pytest.mark.cases(oldest="all"),
]

READY, RUNNING = TaskResultStatus.READY, TaskResultStatus.RUNNING
FAILED, SUCCESSFUL = TaskResultStatus.FAILED, TaskResultStatus.SUCCESSFUL


def test_task_runs_and_its_result_is_stored(anywhere: QueueBackend, name: str) -> None:
    result = task_bodies.add.using(queue_name=name).enqueue(1, 2, three=3)
    assert (result.status, result.attempts) == (READY, 0)
    result.refresh()
    assert result.status == READY
    run_all_tasks(anywhere, anywhere.queue(name))
    result.refresh()
    assert (result.status, result.return_value, result.attempts) == (SUCCESSFUL, 6, 1)
    again = task_bodies.add.get_result(result.id)
    assert (again.args, again.kwargs, again.task.queue_name) == ([1, 2], {"three": 3}, name)


@pytest.mark.guarantee(name="transactional-enqueue")
@pytest.mark.parametrize("using", ["default", "bank_a"])
def test_task_is_enqueued_with_the_surrounding_commit(
    anywhere: QueueBackend, name: str, using: str
) -> None:
    q, add = anywhere.queue(name), task_bodies.add.using(queue_name=name)
    with pytest.raises(ZeroDivisionError), transaction.atomic(using=using):
        undone = add.enqueue(1)
        raise ZeroDivisionError
    with transaction.atomic(using=using):
        result = add.enqueue(2)
        assert q.stats().held == 0 or using == anywhere.database
    with pytest.raises(TaskResultDoesNotExist):
        add.get_result(undone.id)
    assert add.get_result(result.id).status == READY
    assert one(q).id == result.id


def test_failing_task_is_retried_and_sees_its_attempt_number(
    database: QueueBackend, name: str
) -> None:
    result = task_bodies.third_time.using(queue_name=name).enqueue("x")
    run_all_tasks(database, database.queue(name))
    result.refresh()
    assert (result.return_value, result.attempts) == (3, 3)
    assert [each.exception_class for each in result.errors] == [ValueError, ValueError]
    assert "x: not yet" in result.errors[0].traceback


def test_a_task_that_fails_every_time_is_a_dead_letter_with_its_reason(
    database: QueueBackend, name: str
) -> None:
    q = queue(f"tasks.{name}", using=database.store, max_attempts=2)
    q.stats()
    result = task_bodies.third_time.using(queue_name=name).enqueue("x")
    run_all_tasks(database, q)
    result.refresh()
    assert (result.status, result.attempts) == (FAILED, 2)
    (letter,) = queue(f"tasks.{name}.dlq", using=database.store).peek()
    assert letter.error == "ValueError: x: not yet"
    q.redrive()
    run_all_tasks(database, q)
    result.refresh()
    assert (result.status, result.return_value) == (SUCCESSFUL, 3)


def test_async_task_is_enqueued_and_run(database: QueueBackend, name: str) -> None:
    result = async_to_sync(task_bodies.group.using(queue_name=name).aenqueue)("x")
    run_all_tasks(database, database.queue(name))
    async_to_sync(result.arefresh)()
    assert result.return_value == Group.objects.get(name="x").pk


def test_priority_and_run_after_apply_to_the_message(database: QueueBackend, name: str) -> None:
    add, later = task_bodies.add.using(queue_name=name), timezone.now() + timedelta(hours=1)
    for priority in (-100, -1, 0, 1, 100):
        add.using(priority=priority).enqueue(priority)
    result = add.using(run_after=later).enqueue()
    assert add.get_result(result.id).task.run_after == later
    q = database.queue(name)
    assert [each.body["args"] for each in q.reserve(batch=10)] == [[100], [1], [0], [-1], [-100]]
    (delayed,) = q.peek(state="delayed")
    assert delayed.at == later
    levels = [message_priority(priority) for priority in range(-100, 101)]
    assert levels == sorted(levels)
    assert (levels[0], levels[-1]) == (0, 9)


def test_django_rejects_features_that_the_store_lacks(backend: Backend, settings: Settings) -> None:
    stores = django_settings.COORDINATION["STORES"]
    store = {"BACKEND": "rabbitmq", "LOCATION": "amqp://127.0.0.1:1"}  # never contacted
    settings.COORDINATION = django_settings.COORDINATION | {"STORES": stores | {"rabbitmq": store}}
    backend("rabbitmq")
    with pytest.raises(InvalidTask, match="run_after"):
        task_bodies.add.using(run_after=timezone.now())
    with pytest.raises(InvalidTask, match="priority"):
        task_bodies.add.using(priority=1)


@task
def original() -> None:
    """Shadowed by another task of the same name."""


hidden = original


@task  # type: ignore[no-redef]
def original() -> None:
    """The task that a worker would import."""


def test_unrunnable_task_is_rejected_before_enqueueing(database: QueueBackend, name: str) -> None:
    with pytest.raises(TypeError, match="Unsupported"):
        task_bodies.add.using(queue_name=name).enqueue(object())
    with pytest.raises(InvalidTask, match="another task"):
        hidden.using(queue_name=name).enqueue()
    assert database.queue(name).stats().held == 0
    assert not TaskRow.objects.exists()


def test_task_that_cannot_be_imported_for_long_uses_attempts(
    database: QueueBackend, name: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(attempt_rules, "OTHER_WORKER_WAIT_S", 0)
    q = database.queue(name)
    task_bodies.add.using(queue_name=name).enqueue()
    message = one(q)
    message.ack()
    id_ = q.publish(message.body | {"task": "tests.support.django_tasks.task_bodies.newer"})
    attempt_next(database, name)
    (waits,) = q.peek(state="delayed")
    assert waits.at is not None
    assert timedelta(seconds=50) < waits.at - timezone.now() < timedelta(seconds=61)
    assert "Task 'tests.support.django_tasks.task_bodies.newer' cannot be imported" in (
        waits.error or ""
    )
    assert TaskRow.objects.get(pk=id_).status == READY


def test_unserializable_return_value_fails_without_a_retry(
    database: QueueBackend, name: str
) -> None:
    result = task_bodies.unspeakable.using(queue_name=name).enqueue()
    run_all_tasks(database, database.queue(name))
    result.refresh()
    assert (result.status, result.attempts) == (FAILED, 1)
    assert result.errors[0].exception_class is TypeError
    assert database.queue(name).stats().dead == 1


def test_message_that_is_not_a_task_is_dead_lettered(database: QueueBackend, name: str) -> None:
    q = database.queue(name)
    q.publish({"task": "os.getpid"})
    run_all_tasks(database, q)
    assert q.stats().dead == 1


@pytest.fixture
def sent_signals() -> Iterator[list[tuple[str, TaskResultStatus]]]:
    found: list[tuple[str, TaskResultStatus]] = []

    def receiver(signal: object, task_result: TaskResult[..., Any], **_: object) -> None:
        found.append((names[signal], task_result.status))

    names = {task_enqueued: "enqueued", task_started: "started", task_finished: "finished"}
    for signal in names:
        signal.connect(receiver, sender=QueueBackend)
    yield found
    for signal in names:
        signal.disconnect(receiver, sender=QueueBackend)


def test_signals_are_sent_and_task_finished_only_once(
    database: QueueBackend, name: str, sent_signals: list[tuple[str, TaskResultStatus]]
) -> None:
    task_bodies.third_time.using(queue_name=name).enqueue("x")
    run_all_tasks(database, database.queue(name))
    assert sent_signals == [
        ("enqueued", READY),
        *[("started", RUNNING)] * 3,
        ("finished", SUCCESSFUL),
    ]


def test_invalid_settings_are_reported_by_a_check(settings: Settings) -> None:
    for options, words in (
        ({"USNG": "database"}, "USING"),
        ({"USING": "nowhere"}, "nowhere"),
    ):
        one = {"BACKEND": "coordination.django_tasks.QueueBackend", "OPTIONS": options}
        settings.TASKS = {"default": one}
        (error,) = task_backends["default"].check()
        assert error.id == "concord.E070"
        assert words in error.msg


@participant("test.tasks.enqueue", using="default")
def enqueue(ctx: Context, name: str, votes: bool) -> None:
    task_bodies.add.using(queue_name=name).enqueue(1)
    if not votes:
        ctx.vote_no("no")


def test_a_participant_enqueues_with_the_commit_of_its_transaction(
    database: QueueBackend, name: str
) -> None:
    q = database.queue(name)
    for votes in (False, True):
        tx = distributed_transaction("tasks")
        tx.enlist("test.tasks.enqueue", name=name, votes=votes)
        tx.submit()
        assert tx.result(until="applied") == ("committed" if votes else "aborted")
        assert q.stats().held == int(votes)
    run_all_tasks(database, q)
    assert TaskRow.objects.get().value == 1
