"""A task that has not started within its `expires` fails without running."""

from datetime import timedelta

import pytest
from django.utils import timezone

from coordination import lock
from coordination.django_tasks import TaskExpired, enqueue_many, expiry, retry
from coordination.django_tasks.tables import TaskKey
from coordination.queues.client.activity import activity
from tests.support.databases import ALIASES
from tests.support.django_tasks import follow_up_tasks, task_bodies
from tests.support.django_tasks.follow_up_tasks import sweep
from tests.support.django_tasks.task_queues import attempt_next, summary
from tests.support.logged_errors import logged_errors
from tests.support.waiting import until

pytestmark = [
    pytest.mark.django_db(transaction=True, databases=ALIASES),
    pytest.mark.cases(oldest=1),
]

EXPIRED = ["FAILED", 0, TaskExpired]


@pytest.fixture
def skip(monkeypatch):
    """Put the clock by which tasks expire this many seconds ahead."""
    now_ms = expiry.now_ms
    return lambda seconds: monkeypatch.setattr(expiry, "now_ms", lambda: now_ms() + seconds * 1000)


@pytest.mark.parametrize("by", ["worker", "sweeper"])
def test_late_task_fails_quietly_and_is_followed_up(
    every_store, name, declare, after, skip, caplog, by
):
    activity._reset()
    q = every_store.queue(name)
    task = declare(expires=600, on_failure=after.report, unique="one")
    (result,) = enqueue_many(task, [()], then=after.finish)
    skip(601)
    if by == "worker":
        attempt_next(every_store, name)
    sweep(every_store)

    assert summary(result) == EXPIRED
    assert after.arguments() == [{"result_id": result.id}, {"succeeded": 0, "failed": 1}]
    if q.stats().held:  # RabbitMQ cannot delete a message
        attempt_next(every_store, name)
    until(lambda: (q.stats().held, q.stats().dead) == (0, 0))
    assert summary(result) == EXPIRED
    assert not TaskKey.objects.using(every_store.database).exists()
    assert logged_errors(caplog) == []
    assert not any(history.failures or history.dead_ms for history in activity.histories())


def test_task_in_time_runs(database, name, declare, skip):
    result = declare(expires=timedelta(minutes=10)).enqueue()
    skip(500)
    sweep(database)
    attempt_next(database, name)

    assert summary(result) == ["SUCCESSFUL", 1]


def test_time_counts_from_run_after(anywhere, declare, skip):
    task = declare(expires=600)
    hour = timedelta(hours=1)
    deferred = task.using(run_after=timezone.now() + hour).enqueue()
    overdue = task.using(run_after=timezone.now() - hour).enqueue()
    for seconds, expected in ((0, 0), (601, 1), (4100, 1), (4201, 2)):
        skip(seconds)
        sweep(anywhere)
        assert [summary(overdue), summary(deferred)].count(EXPIRED) == expected


@pytest.mark.parametrize("step", ["fail", 0], ids=["failed", "postponed"])
def test_task_that_has_started_does_not_expire(anywhere, name, declare, skip, tmp_path, step):
    task = declare(task_bodies.scripted, expires=600, backoff=0)
    result = task.enqueue(str(tmp_path / "calls"), [step, "return"])
    attempt_next(anywhere, name)
    skip(601)
    sweep(anywhere)
    attempt_next(anywhere, name)

    assert summary(result)[0] == "SUCCESSFUL"


@pytest.mark.cases(ci=1)
def test_task_expires_while_its_lock_is_busy(anywhere, name, declare, skip):
    result = declare(follow_up_tasks.guarded, expires=600).enqueue(name)
    with lock(name):
        attempt_next(anywhere, name)
    assert summary(result) == ["READY", 0]
    skip(601)
    attempt_next(anywhere, name)

    assert summary(result) == EXPIRED


def test_retry_runs_an_expired_task(anywhere, name, declare, skip):
    result = declare(expires=600).enqueue()
    skip(601)
    attempt_next(anywhere, name)
    assert retry(result.id)
    sweep(anywhere)
    attempt_next(anywhere, name)

    assert summary(result) == ["SUCCESSFUL", 1, TaskExpired]


def test_task_from_before_the_option_expires(database, name, declare, skip):
    result = declare().enqueue()
    declare(expires=600)
    skip(601)
    attempt_next(database, name)

    assert summary(result) == EXPIRED


def test_caller_does_not_join_a_task_that_is_about_to_expire(database, declare, monkeypatch):
    task = declare(expires=600, unique="one")
    first = task.enqueue()
    assert task.enqueue().id == first.id
    later = timezone.now() + timedelta(seconds=301)
    monkeypatch.setattr(timezone, "now", lambda: later)

    assert task.enqueue().id != first.id


def test_task_that_was_renamed_expires(database, name, declare, skip, monkeypatch):
    task = declare(expires=600)
    result = task.enqueue()
    skip(601)
    with monkeypatch.context() as renamed:
        renamed.delattr(task.module_path)
        attempt_next(database, name)

    assert summary(result) == EXPIRED
