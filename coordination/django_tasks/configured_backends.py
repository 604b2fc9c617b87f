"""The project's task backends that keep their results in Concord's table."""

from __future__ import annotations

from dataclasses import dataclass
from typing import TYPE_CHECKING

from django.conf import settings
from django.core.exceptions import ImproperlyConfigured
from django.utils.module_loading import import_string

from coordination.exceptions import CoordinationError
from coordination.optional_packages import DJANGO_TASKS, UnusablePackage

if TYPE_CHECKING:
    from coordination.django_tasks.backend import QueueBackend


@dataclass(frozen=True, slots=True, kw_only=True)
class TaskBackends:
    """The backends in Django's `TASKS` setting that use Concord's `QueueBackend`."""

    has_framework: bool = True
    """Whether Django's tasks framework or its backport is installed."""
    usable: tuple[QueueBackend, ...] = ()
    errors: tuple[str, ...] = ()
    """A message for each entry with invalid settings."""

    @property
    def databases(self) -> list[str]:
        """The aliases of the databases that hold results."""
        return sorted({backend.database for backend in self.usable})

    def named(self, alias: str) -> QueueBackend | None:
        """Return the backend with this alias, or None if it is no longer configured."""
        return next((backend for backend in self.usable if backend.alias == alias), None)


def task_backends(*, strict: bool = False) -> TaskBackends:
    """Return Concord's task backends from Django's `TASKS` setting, without any I/O.

    With `strict`, an entry with invalid settings raises its error instead of being listed.
    """
    try:
        from coordination.django_tasks import backend, framework
    except UnusablePackage:
        problems = framework_errors()
        if strict and problems:
            raise
        is_installed = DJANGO_TASKS.installed_version() is not None
        return TaskBackends(has_framework=is_installed, errors=tuple(problems))
    except ImportError:
        return TaskBackends(has_framework=False)
    usable, errors = [], []
    for alias in framework.task_backends:
        try:
            configured = framework.task_backends[alias]
            if isinstance(configured, backend.QueueBackend) and configured.database:
                usable.append(configured)
        except (CoordinationError, ImproperlyConfigured) as error:
            if strict:
                raise
            errors.append(f"TASKS[{alias!r}]: {error}")
    return TaskBackends(usable=tuple(usable), errors=tuple(errors))


def framework_errors() -> list[str]:
    """Return a message for each entry of `TASKS` whose backend lacks a usable tasks framework."""
    errors = []
    for alias, entry in getattr(settings, "TASKS", {}).items():
        try:
            import_string(str(entry.get("BACKEND")))
        except UnusablePackage as error:
            errors.append(f"TASKS[{alias!r}]: {error}")
        except ImportError:
            continue  # Django reports it
    return errors
