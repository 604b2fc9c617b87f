"""Decides whether a task has waited for too long to start its first attempt."""

from typing import Final

from django.utils import timezone

from coordination.django_tasks.message_body import EXPIRES, TaskCall, due_ms
from coordination.django_tasks.tables import TaskRow
from coordination.exceptions import LockTimeout

REASON: Final = "The task was not started, because it had waited for longer than its `expires`."


def now_ms() -> int:
    """Return the time by Django's clock, which a test may have set."""
    return round(timezone.now().timestamp() * 1000)


def has_expired(row: TaskRow, *, expires_ms: int | None = None) -> bool:
    """Return whether a task with no earlier attempt is too late for its first.

    `expires_ms` is the task's option, for a call that was enqueued without it.
    """
    deadline_ms = row.call.get(EXPIRES) or (expires_ms and due_ms(row.call) + expires_ms)
    if not deadline_ms or row.retries:
        return False
    # A busy lock postpones a task before its function is called.
    has_started = any(run["exception"] != LockTimeout.__name__ for run in row.free_runs)
    return not has_started and now_ms() > deadline_ms


def is_fresh(call: TaskCall) -> bool:
    """Return whether a waiting task has at least half its time left, so that callers may join."""
    if (deadline_ms := call.get(EXPIRES)) is None:
        return True
    return bool(now_ms() <= (due_ms(call) + deadline_ms) / 2)
