"""Reads the project settings that decide which background processes `concord run` starts."""

from collections.abc import Collection

from celery import current_app
from django.db import DEFAULT_DB_ALIAS

from coordination import conf
from coordination.base.celery_api import application
from coordination.connections.backend_settings import cache_aliases, task_entries
from coordination.connections.django_db import database
from coordination.connections.django_db.database import UNREACHABLE, StatementError
from coordination.queues.declared_consumers import declared_consumers
from coordination.workers.celery import worker as celery_worker
from coordination.workers.supervisor.roles import ProjectFacts


def read_facts(*, strict: bool = False) -> ProjectFacts:
    """Collect the Django and Celery settings that decide which processes `concord run` starts.

    When checking whether the project has Celery tasks, only tasks that are already imported count.
    With `strict`, raise the error of a consumer that cannot be imported.
    """
    settings = conf.current()
    concurrency = str(current_app.conf.worker_concurrency)
    return ProjectFacts(
        node=settings.node,
        has_broker=application.has_broker(),
        has_postgresql=database.is_postgresql(settings.transactions.using),
        has_peers=bool(settings.peers),
        has_worker_participants=any(node == settings.node for _, node in settings.participants),
        has_callers=settings.has_callers,
        has_write_back_cache=bool(cache_aliases("WriteBackCache")),
        task_queues=task_queues(),
        consumers={key: each.path for key, each in declared_consumers(strict=strict).items()},
        has_celery_app=application.project_has_app(),
        has_celery_tasks=celery_worker.project_has_tasks(),
        has_celery_outbox=bool(settings.celery_outbox),
        default_queue=current_app.conf.task_default_queue,
        worker_concurrency=int(concurrency) if concurrency.isdecimal() else None,
    )


def task_queues() -> dict[str, Collection[str]]:
    """Return the QUEUES of each `QueueBackend` by its alias, without needing a tasks framework."""
    return {alias: entry.get("QUEUES", ["default"]) for alias, entry in task_entries().items()}


def atomic_databases() -> set[str]:
    """Return the aliases that the `atomic` options of declared consumers and task backends name."""
    scopes = [entry.get("OPTIONS", {}) for entry in task_entries().values()]
    scopes += [queue for backend in scopes for queue in backend.get("QUEUES", {}).values()]
    options = [scope.get("ATOMIC") for scope in scopes]
    options += [consumer.options.atomic for consumer in declared_consumers(strict=False).values()]
    return {DEFAULT_DB_ALIAS if atomic is True else str(atomic) for atomic in options if atomic}


def was_never_migrated(using: str) -> bool:
    """Return whether `using` is a reachable PostgreSQL database without Concord's tables."""
    if not database.is_postgresql(using):
        return False
    try:
        return database.value(using, "SELECT to_regclass('concord_event')") is None
    except (StatementError, *UNREACHABLE):
        return False  # each process reports an outage and outlasts it
