"""Results of Django's tasks in every status, for the dashboard's tests."""

from datetime import timedelta

from django.utils import timezone

from coordination.django_tasks import results
from coordination.django_tasks.backend import QueueBackend
from coordination.django_tasks.tables import TaskRow
from tests.support.dashboard.users import make_user
from tests.support.django_tasks import task_bodies
from tests.support.django_tasks.task_queues import run_all_tasks


def every_status(backend: QueueBackend, queue: str) -> dict[str, str]:
    """Enqueue and run some tasks. Return their ids by what became of them, oldest first."""
    ids = {
        "added": task_bodies.add.using(queue_name=queue).enqueue(1, 2, more=39).id,
        "retried": task_bodies.third_time.using(queue_name=queue).enqueue("<b>x</b>").id,
        "failed": task_bodies.unspeakable.using(queue_name=queue).enqueue().id,
    }
    run_all_tasks(backend, backend.queue(queue))
    rows = TaskRow.objects.using(backend.database)
    for key in ("running", "lost", "ready"):
        ids[key] = task_bodies.echo.using(queue_name=queue).enqueue(2**70).id
    for key, hours in ("running", 1), ("lost", -1):
        call = rows.get(pk=ids[key]).call
        results.start_attempt(ids[key], call, receipt="1", is_last=True, using=backend.database)
        rows.filter(pk=ids[key]).update(heard_until=timezone.now() + timedelta(hours=hours))
    return ids


def task_operator():
    """Create a staff user who may perform every action on tasks."""
    permissions = ("view_dashboard", "cancel_task", "retry_task", "run_schedule", "pause_schedule")
    return make_user("otto", *permissions, is_staff=True)


def scheduled(queue: str, *values: object) -> list[str]:
    """Enqueue a task for tomorrow with each value as its argument, and return their ids."""
    task = task_bodies.echo.using(queue_name=queue, run_after=timezone.now() + timedelta(days=1))
    return [task.enqueue(value).id for value in values]


def cancelled(backend: QueueBackend) -> set[str]:
    """Return the ids of the cancelled tasks."""
    return {row.pk for row in TaskRow.objects.using(backend.database).filter(is_cancelled=True)}
