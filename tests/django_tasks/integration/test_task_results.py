"""Task results stay correct when workers and databases fail."""

from __future__ import annotations

import logging
from collections.abc import Callable, Iterator
from datetime import timedelta
from typing import Any

import pytest
import time_machine
from django.contrib.auth.models import Group
from django.db import connections
from django.utils import timezone

from coordination import queue
from coordination.connections import database_waits
from coordination.django_tasks import database_retry, results
from coordination.django_tasks.backend import QueueBackend
from coordination.django_tasks.framework import TaskResultStatus
from coordination.django_tasks.heartbeats_and_pruning import ResultMaintainer
from coordination.django_tasks.tables import TaskRow
from coordination.django_tasks.task_handler import TaskHandler
from coordination.queues.client.attempt import HandlerAttempt
from coordination.queues.client.execution.attempt_runner import AttemptRunner
from coordination.queues.core.types import SettleAction
from coordination.testing.child_processes import start
from tests.support.databases import ALIASES
from tests.support.django_tasks import task_bodies
from tests.support.django_tasks.task_queues import Backend, run_all_tasks
from tests.support.queues.consumption import one

pytestmark = pytest.mark.django_db(transaction=True, databases=ALIASES)

READY, RUNNING = TaskResultStatus.READY, TaskResultStatus.RUNNING
FAILED, SUCCESSFUL = TaskResultStatus.FAILED, TaskResultStatus.SUCCESSFUL


def test_task_whose_ack_was_lost_does_not_run_again(database: QueueBackend, name: str) -> None:
    q = queue(f"tasks.{name}", using=database.store, visibility=0.1)
    q.stats()
    result = task_bodies.group.using(queue_name=name).enqueue("x")
    perform = TaskHandler(ResultMaintainer(database.database))
    perform(HandlerAttempt(one(q)))
    perform(HandlerAttempt(one(q)))
    assert Group.objects.filter(name="x").count() == 1
    assert task_bodies.group.get_result(result.id).attempts == 1


def test_superseded_attempt_cannot_fail_the_result(database: QueueBackend, name: str) -> None:
    result, using = task_bodies.add.using(queue_name=name).enqueue(), database.database
    call = TaskRow.objects.get().call
    late = results.start_attempt(result.id, call, receipt="1.a", is_last=False, using=using)
    last = results.start_attempt(result.id, call, receipt="2.b", is_last=True, using=using)
    assert late is not None
    assert last is not None
    assert not results.fail(late, ValueError(), is_final=False, using=using)
    result.refresh()
    assert (result.status, result.attempts) == (RUNNING, 2)
    assert results.succeed(late, "done after all", using=using)
    assert not results.fail(last, ValueError(), is_final=True, using=using)
    result.refresh()
    assert result.return_value == "done after all"


@pytest.mark.guarantee(name="delivery")
def test_task_that_killed_its_worker_is_retried(database: QueueBackend, name: str) -> None:
    q = queue(f"tasks.{name}", using=database.store, visibility=0.5)
    q.stats()
    result = task_bodies.deadly.using(queue_name=name).enqueue()
    start(lambda: run_all_tasks(database, q)).wait_until_killed()
    result.refresh()
    assert (result.status, result.attempts) == (RUNNING, 1)
    run_all_tasks(database, q)
    result.refresh()
    assert (result.status, result.return_value) == (SUCCESSFUL, 2)
    assert result.errors[0].exception_class is results.WorkerVanished


@pytest.mark.parametrize(("is_last", "status"), [(False, READY), (True, FAILED)])
def test_task_without_a_heartbeat_is_not_reported_as_running(
    database: QueueBackend, name: str, is_last: bool, status: TaskResultStatus
) -> None:
    result, using = task_bodies.add.using(queue_name=name).enqueue(), database.database
    call = TaskRow.objects.get().call
    row = results.start_attempt(result.id, call, receipt="1.a", is_last=is_last, using=using)
    assert row is not None
    TaskRow.objects.update(heard_until=timezone.now())
    keeper = ResultMaintainer(using)
    keeper.add({row.receipt: row.pk})
    keeper.step()
    keeper.remove([row.receipt])
    result.refresh()
    assert result.status == RUNNING
    TaskRow.objects.update(heard_until=timezone.now())
    keeper.step()
    result.refresh()
    assert result.status == status
    assert result.errors[0].exception_class is results.WorkerVanished


@pytest.mark.parametrize("hours", [-1, 1])
def test_clock_of_the_worker_does_not_decide_whether_it_is_alive(
    database: QueueBackend, name: str, hours: int
) -> None:
    result, using = task_bodies.add.using(queue_name=name).enqueue(), database.database
    call = TaskRow.objects.get().call
    with time_machine.travel(timedelta(hours=hours)):
        results.start_attempt(result.id, call, receipt="1.a", is_last=True, using=using)
    with time_machine.travel(timedelta(hours=-hours)):
        result.refresh()
    assert result.status == RUNNING


@pytest.fixture
def away(redis_queues: str, backend: Backend) -> Iterator[QueueBackend]:
    """The results database is down until the first retry is logged. The queue store stays up."""
    to, alias = connections.settings["default"], "away"
    connections.settings[alias] = to | {"PORT": 1}

    class Return(logging.Handler):
        def emit(self, record: logging.LogRecord) -> None:
            connections[alias].settings_dict["PORT"] = to["PORT"]

    database_waits.logger.addHandler(back := Return())
    try:
        yield backend(redis_queues)
    finally:
        database_waits.logger.removeHandler(back)
        connections[alias].close()
        del connections[alias], connections.settings[alias]


def test_task_survives_a_database_outage(away: QueueBackend, name: str) -> None:
    result, q = task_bodies.add.using(queue_name=name).enqueue(1), away.queue(name)
    TaskHandler(ResultMaintainer("away"))(HandlerAttempt(one(q)))
    result.refresh()
    assert (result.return_value, result.attempts) == (1, 1)


def test_long_database_outage_does_not_use_up_an_attempt(
    away: QueueBackend, name: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(database_retry, "RETRY_TIMEOUT_S", 0)
    task_bodies.add.using(queue_name=name).enqueue(1)
    q = away.queue(name)
    outcome = AttemptRunner(TaskHandler(ResultMaintainer("away"))).run(HandlerAttempt(one(q)))
    assert outcome is not None
    assert outcome.action is SettleAction.RELEASE
    assert "database 'away'" in outcome.error


def test_task_runs_if_its_result_is_pruned_as_it_starts(
    database: QueueBackend, name: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    result = task_bodies.add.using(queue_name=name).enqueue(1)
    asked = list[int]()

    def forgetting(write: Callable[[], Any], *, using: str) -> Any:
        asked.append(1)
        if len(asked) == 2:  # between reading the row and writing it
            TaskRow.objects.using(using).all().delete()
        return write()

    monkeypatch.setattr(results, "retry_during_outage", forgetting)
    run_all_tasks(database, database.queue(name))
    result.refresh()
    assert result.return_value == 1


def test_expired_results_are_pruned_and_their_tasks_still_run(
    database: QueueBackend, name: str
) -> None:
    add = task_bodies.add.using(queue_name=name)
    young, old = add.enqueue(1), add.enqueue(2)
    TaskRow.objects.filter(pk=old.id).update(forget_at=timezone.now())
    ResultMaintainer(database.database).step()
    assert [row.pk for row in TaskRow.objects.all()] == [young.id]
    run_all_tasks(database, database.queue(name))
    assert add.get_result(old.id).return_value == 2
