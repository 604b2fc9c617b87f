"""Parts, a final step and a handler for failures, and ways to see what was enqueued."""

from datetime import timedelta

import pytest
from django.utils import timezone

from coordination import locked
from coordination.django_tasks import options, task_options
from coordination.django_tasks.follow_ups import group_sweeper
from coordination.django_tasks.follow_ups.tables import TaskGroup
from coordination.django_tasks.framework import task
from coordination.django_tasks.reconciliation.reconciler import TaskReconciler
from coordination.django_tasks.tables import TaskRow
from coordination.testing.child_processes import die
from tests.support.waiting import pass_time, until


@task
def part(ending="return", value=None):
    match ending:
        case "raise":
            raise ValueError(value)
        case "die":
            die()
        case "hang":
            pass_time(600)
    return value


@task
@locked("{name}", on_busy="retry")
def guarded(name):
    pass


@task
def finish(succeeded, failed, **more):
    return [succeeded, failed]


@task
def report(result_id):
    return str(report.get_backend().get_result(result_id).status)


@pytest.fixture
def declare(name, monkeypatch):
    """Give a task options until the test ends, and send it to the test's queue."""
    monkeypatch.setattr(options, "_expiring", set())

    def declared(task=part, **given):
        monkeypatch.setattr(task.func, options._ATTRIBUTE, None, raising=False)
        delattr(task.func, options._ATTRIBUTE)
        return task_options(**given)(task.using(queue_name=name))

    return declared


class FollowUps:
    """The final step and the handler, in a queue that no worker of the test serves."""

    def __init__(self, name):
        self.name = f"{name}-after"

    @property
    def finish(self):
        return finish.using(queue_name=self.name)

    @property
    def report(self):
        return report.using(queue_name=self.name)

    @property
    def queue(self):
        return finish.get_backend().queue(self.name)

    def results(self):
        backend = finish.get_backend()
        rows = TaskRow.objects.using(backend.database).filter(call__queue=self.name)
        return [backend.get_result(row.pk) for row in rows.order_by("enqueued_at")]

    def arguments(self):
        """Return the arguments of each follow-up, once the queue has as many messages."""
        until(lambda: self.queue.stats().held == len(self.results()))
        return [result.kwargs for result in self.results()]

    def counts(self):
        return [(kwargs["succeeded"], kwargs["failed"]) for kwargs in self.arguments()]

    def reported(self):
        return [kwargs["result_id"] for kwargs in self.arguments()]


@pytest.fixture
def after(name):
    return FollowUps(name)


def sweep(backend, *, using=None):
    """Do the sweeper's work for tasks, without its pauses."""
    reconciler = TaskReconciler(backend)
    reconciler.step()
    reconciler.step()  # on RabbitMQ, two searches must miss a message
    using = using or backend.database
    TaskGroup.objects.using(using).filter(finished_at=None).update(check_at=timezone.now())
    group_sweeper.step(using)


def lose_worker(backend):
    """Let the heartbeats of the running tasks expire."""
    running = TaskRow.objects.using(backend.database).filter(status="RUNNING")
    running.update(heard_until=timezone.now() - timedelta(seconds=1))
