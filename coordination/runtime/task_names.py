"""The name of the task that runs the current code. It is only displayed, as in a lock's owner."""

import re
import sys
from collections.abc import Iterator
from contextlib import contextmanager
from contextvars import ContextVar
from typing import Final

_CHARS_MAX: Final = 100
_UNSAFE: Final = re.compile(r"[^\w.-]", re.ASCII)
_django_task: Final = ContextVar("concord_task_name", default="")


@contextmanager
def running_task(name: str) -> Iterator[None]:
    """Mark the block as the body of the Django task `name`."""
    token = _django_task.set(name)
    try:
        yield
    finally:
        _django_task.reset(token)


def current_task_name() -> str:
    """Return the running Django or Celery task's name, fit for a label, or an empty string."""
    name = _django_task.get() or _celery_task_name()
    return name and _UNSAFE.sub("_", name[-_CHARS_MAX:])


def _celery_task_name() -> str:
    # Importing Celery is slow, and no task runs without it.
    task = getattr(sys.modules.get("celery"), "current_task", None)
    return str(task.name) if task else ""
