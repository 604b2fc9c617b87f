"""The locks that celery-once and celery-singleton acquire in `delay()`, and release after the run.

Neither library is imported here: the module of such a task has done that.
"""

import sys
from collections.abc import Callable
from functools import cache, partial
from importlib.util import find_spec
from typing import Any, Final

from celery import signals
from celery.fixups.django import DjangoFixup

Unlock = Callable[[], object]

_ONCE: Final = ("celery_once", "QueueOnce")
_SINGLETON: Final = ("celery_singleton", "Singleton")


@cache
def is_library_installed() -> bool:
    """Return whether any task can have such a lock."""
    return any(find_spec(package) for package, _ in (_ONCE, _SINGLETON))


def has_lock(task: Any) -> bool:
    """Return whether a task class belongs to one of the libraries."""
    return _is_instance(task, *_ONCE) or _is_instance(task, *_SINGLETON)


def key_of(task: Any, args: Any, kwargs: Any) -> str:
    """Return the key of the lock of a call of a task for which `has_lock` holds."""
    if _is_instance(task, *_SINGLETON):
        return str(task.generate_lock(task.name, args, kwargs))
    return str(task.get_key(args, kwargs))


def unlock_for(task: Any, task_id: str, key: str, *, has_started: bool) -> Unlock:
    """Return the function that releases the lock of a call."""
    if _is_instance(task, *_SINGLETON):
        return partial(_unlock_singleton, task, key, task_id)
    if has_started and task.unlock_before_run():  # so a lock with this key is another call's
        return lambda: None
    return partial(_unlock_once, task, key)


def find_task(app: Any, name: str) -> Any:
    """Return the task class with this name, or None. It may import the project's tasks."""
    if name not in app.tasks:
        _import_tasks(app)
    return app.tasks.get(name)


@cache
def _import_tasks(app: Any) -> None:
    """Import what a worker does. Celery's own method would also repeat `django.setup()`."""
    import_modules: Any = signals.import_modules
    for receiver in import_modules._live_receivers(app):
        if not isinstance(getattr(receiver, "__self__", None), DjangoFixup):
            receiver(signal=import_modules, sender=app)
    for module in app.loader.default_modules:
        app.loader.import_task_module(module)


def _is_instance(task: Any, package: str, class_name: str) -> bool:
    return isinstance(task, getattr(sys.modules.get(package), class_name, ()))


def _unlock_singleton(task: Any, key: str, task_id: str) -> None:
    if task.get_existing_task_id(key) == task_id:
        task.unlock(key)


def _unlock_once(task: Any, key: str) -> None:
    task.once_backend.clear_lock(key)  # which does not record the holder
