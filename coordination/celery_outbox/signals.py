"""The Django signals of the Celery outbox."""

from django.dispatch import Signal

__all__ = ["task_cancelled"]

task_cancelled = Signal()
"""Sent for a task that will never run, with `name`, `task_id`, `args`, `kwargs` and `reason`.

The reason is "rollback", "discard" or "purge". `args` and `kwargs` are None if they are unreadable.
"""
