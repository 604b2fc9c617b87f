"""The signal receivers of the task backend. Importing them needs no tasks framework."""

import logging
from contextlib import suppress
from typing import Any

from django.conf import settings
from django.db import Error as DjangoError
from django.dispatch import receiver

from coordination.django_tasks.configured_backends import task_backends
from coordination.exceptions import CoordinationError
from coordination.queues.bulk.signals import messages_moved

logger = logging.getLogger(__name__)

# Django registers its check of TASKS, which reports E070, only when its tasks are imported.
if settings.is_overridden("TASKS"):
    with suppress(ImportError):  # on Django 5.2, the backport's app registers it
        import django.tasks  # noqa: F401


@receiver(messages_moved)
def reopen_redriven_tasks(*, store: str, to: str, only: str | None, **_: Any) -> None:
    """Show redriven tasks as waiting. Without this they still run, and can be cancelled."""
    for backend in task_backends().usable:
        if backend.store != store:
            continue
        from coordination.django_tasks.reconciliation.redrives import reopen_redriven

        try:
            reopen_redriven(backend, to, only)
        except (CoordinationError, DjangoError) as error:
            logger.warning("Redriven tasks of %r show as failed until they start: %s", to, error)
