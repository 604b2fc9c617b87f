"""Results of Django's tasks in every status, for the dashboard's tests."""

import secrets
from datetime import timedelta

from django.utils import timezone

from coordination.django_tasks import results
from coordination.django_tasks.backend import QueueBackend
from coordination.django_tasks.message_body import serialize_call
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
    permissions = ("view_dashboard", "cancel_task", "stop_task", "retry_task")
    return make_user("otto", *permissions, "run_schedule", "pause_schedule", is_staff=True)


def scheduled(queue: str, *values: object) -> list[str]:
    """Enqueue a task for tomorrow with each value as its argument, and return their ids."""
    task = task_bodies.echo.using(queue_name=queue, run_after=timezone.now() + timedelta(days=1))
    return [task.enqueue(value).id for value in values]


def cancelled(backend: QueueBackend) -> set[str]:
    """Return the ids of the cancelled tasks."""
    return {row.pk for row in TaskRow.objects.using(backend.database).filter(is_cancelled=True)}


def store_tasks(state: str, count: int, *, task="shop.send", ago_s=60, using="default", **columns):
    """Insert rows as release 0.4 writes them, three for each enqueue time. Return their ids.

    `state` may also be "overdue", for a waiting task with a `run_after`, or "lost".
    """
    now = timezone.now()
    at = now - timedelta(seconds=ago_s)
    started = {"receipt": "1.a", "workers": ["w"], "started_at": at, "last_attempted_at": at}
    raised = {"errors": [{"exception_class_path": "builtins.OSError", "traceback": "OSError: no"}]}
    ended = {"finished_at": at + timedelta(seconds=2)}
    by_state = {
        "running": started | {"status": "RUNNING", "heard_until": now + timedelta(hours=1)},
        "lost": started | {"status": "RUNNING", "heard_until": at, "last_attempted_at": now},
        "retrying": started | raised,
        "failed": started | raised | ended | {"status": "FAILED"},
        "cancelled": ended | {"status": "FAILED", "is_cancelled": True},
        "successful": started | ended | {"status": "SUCCESSFUL"},
    }
    due = {"scheduled": now + timedelta(hours=1), "overdue": at}.get(state)
    call = serialize_call(task_bodies.add, [], {})
    call |= {"task": task, "run_after": due and due.isoformat()}
    rows = [results.new_row(secrets.token_hex(10), call) for _ in range(count)]
    for number, row in enumerate(rows):
        row.enqueued_at = at - timedelta(milliseconds=number // 3)
        vars(row).update(by_state.get(state, {}) | columns)
    return [row.pk for row in TaskRow.objects.using(using).bulk_create(rows)]
