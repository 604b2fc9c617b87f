"""A backend for Django's tasks framework that sends each task as a message of a Concord queue.

The backend is loaded on first use, because Django 5.2 may have no tasks framework installed.
"""

from typing import TYPE_CHECKING

from coordination.kernel.exports import lazy_exports

if TYPE_CHECKING:
    from coordination.django_tasks.backend import QueueBackend
    from coordination.django_tasks.control import cancel, get_progress, retry, run_now, stop
    from coordination.django_tasks.errors import (
        TaskCancelled,
        TaskDeadLettered,
        TaskDiscarded,
        TaskExpired,
        TaskInterrupted,
    )
    from coordination.django_tasks.many import enqueue_many
    from coordination.django_tasks.options import task_options
    from coordination.django_tasks.reporting import report_progress
    from coordination.django_tasks.schedule.declarations import periodic
    from coordination.django_tasks.schedule.operations import pause_schedule, resume_schedule

__all__ = [
    "QueueBackend",
    "TaskCancelled",
    "TaskDeadLettered",
    "TaskDiscarded",
    "TaskExpired",
    "TaskInterrupted",
    "cancel",
    "enqueue_many",
    "get_progress",
    "pause_schedule",
    "periodic",
    "report_progress",
    "resume_schedule",
    "retry",
    "run_now",
    "stop",
    "task_options",
]

_MODULES = {
    "QueueBackend": "backend",
    "TaskCancelled": "errors",
    "TaskDeadLettered": "errors",
    "TaskDiscarded": "errors",
    "TaskExpired": "errors",
    "TaskInterrupted": "errors",
    "cancel": "control",
    "enqueue_many": "many",
    "get_progress": "control",
    "pause_schedule": "schedule.operations",
    "periodic": "schedule.declarations",
    "report_progress": "reporting",
    "resume_schedule": "schedule.operations",
    "retry": "control",
    "run_now": "control",
    "stop": "control",
    "task_options": "options",
}
if not TYPE_CHECKING:  # a type checker would accept any name
    __getattr__ = lazy_exports(__name__, _MODULES)
