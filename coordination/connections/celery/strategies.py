"""Finds out whether a worker would start a task in Celery's usual way."""

from typing import Any

from celery import Task


def is_registered(app: Any, name: str) -> bool:
    """Return whether an app has this task. Unlike `app.tasks`, this does not finalize the app."""
    return name in app._tasks


def has_own_strategy(app: Any, name: str) -> bool:
    """Return whether the app has this task with another `Strategy`, as celery-batches gives it."""
    return bool(getattr(app._tasks.get(name), "Strategy", Task.Strategy) != Task.Strategy)
