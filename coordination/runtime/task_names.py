"""The names of the running task and program. They are only displayed, as in a lock's owner."""

import re
import sys
from contextvars import ContextVar, Token
from functools import lru_cache
from pathlib import PurePath
from typing import Final

_CHARS_MAX: Final = 100
_UNSAFE: Final = re.compile(r"[^\w.-]", re.ASCII)
_DJANGO_LAUNCHERS: Final = ("manage.py", "django-admin", "django")
_django_task: Final = ContextVar("concord_task_name", default="")


def running_task(name: str) -> Token[str]:
    """Mark the `with` block as the body of the Django task `name`."""
    return _django_task.set(name)


def current_task_name() -> str:
    """Return the running Django or Celery task's name, fit for a label, or an empty string."""
    return _as_label(_django_task.get() or _celery_task_name())


def program_name() -> str:
    """Return the name of this process's script or management command, or an empty string."""
    return _program_name(*sys.argv[:2])


@lru_cache(maxsize=1)
def _program_name(script: str = "", first_argument: str = "") -> str:
    path = PurePath(script)
    name = path.parent.name if path.name == "__main__.py" else path.name
    if name.startswith("-"):  # python -c, or a script on the standard input
        return ""
    # No other argument is shown, because it could be a secret.
    is_command = name in _DJANGO_LAUNCHERS and first_argument[:1].isalnum()
    return _as_label(first_argument if is_command else name)


def _as_label(name: str) -> str:
    return name and _UNSAFE.sub("_", name[-_CHARS_MAX:])


def _celery_task_name() -> str:
    # Importing Celery is slow, and no task runs without it.
    task = getattr(sys.modules.get("celery"), "current_task", None)
    return str(task.name) if task else ""
