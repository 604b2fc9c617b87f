"""Decides which pages the menus, the search and the overview leave out. Their URLs keep working."""

from __future__ import annotations

from collections.abc import Iterable, Mapping
from typing import Final

from django.db.models import Q

from coordination import conf
from coordination.connections.backend_settings import cache_aliases
from coordination.django_tasks.configured_backends import task_backends
from coordination.health.abandoned.layouts import TASK_QUEUE_PREFIX
from coordination.health.api import uses_celery_outbox
from coordination.kernel.settings.values import DATABASE, RABBITMQ
from coordination.transactions.participants.registry import project_participants

from ..format.guarantee_descriptions import GUARANTEES
from ..verdicts.queries import VerdictRow

# Locks need no setting, and another project may write to the same records. A violation counts
# too, because it outlasts the record of its object.
_COUNTS: Final = {
    "transactions": ("commits",),
    "commit-summary": ("commits",),
    "locks": ("total_locks", "disputed"),
    "waits": ("total_locks", "commits"),
    "counters": ("total_counters", "miscounted"),
    "queues": ("total_queues",),
    "caches": ("total_caches",),
}


def unused_pages(counts: Mapping[str, int]) -> frozenset[str]:
    """Return the routes of the pages for features that are neither configured nor recorded.

    `counts` has the totals of `count_records()`. A page stays if its total is unknown.
    """
    settings = _settings_by_page()
    configured = {page for page, setting in settings.items() if setting}
    recorded = {page for page, keys in _COUNTS.items() if any(counts.get(key) != 0 for key in keys)}
    return frozenset({*settings, *_COUNTS} - configured - recorded)


def unused_verdicts(verdicts: Iterable[VerdictRow], counts: Mapping[str, int]) -> tuple[str, ...]:
    """Return the names of the verdicts whose feature is unused, and that have nothing to report."""
    unused = unused_pages(counts)
    blank = (verdict.name for verdict in verdicts if verdict.is_blank)
    return tuple(name for name in blank if f"{GUARANTEES[name].object}s" in unused)


def has_participants() -> bool:
    """Return whether the project has participants or saga steps besides the built-in ones."""
    settings = conf.current()
    has_own = bool(project_participants())
    return bool(has_own or settings.participants or settings.peers)


def has_only_blocks() -> bool:
    """Return whether all of the project's transactions are `atomic()` blocks."""
    return bool(conf.current().atomic_databases) and not has_participants()


def task_queue_prefixes() -> tuple[str, ...]:
    """Return the starts of the keys of the queues that hold this project's tasks."""
    return tuple(f"{backend.store} {TASK_QUEUE_PREFIX}" for backend in task_backends().usable)


def is_task_queue() -> Q:
    """Return the condition for the records of the queues that hold this project's tasks."""
    condition = Q(pk__in=[])
    for prefix in task_queue_prefixes():
        condition |= Q(key__startswith=prefix)
    return condition


def _settings_by_page() -> dict[str, object]:
    settings = conf.current()
    tasks = task_backends()
    membership_backends = {store.backend for store in settings.stores.values()}
    membership_backends -= {DATABASE, RABBITMQ}
    commits = settings.atomic_databases or has_participants()
    return {
        "transactions": commits,
        "commit-summary": commits,
        "caches": cache_aliases(),
        "rings": membership_backends or cache_aliases("WriteMigrateCache"),
        "task-results": tasks.usable or tasks.errors,  # the page explains the errors
        "task-summary": tasks.usable,
        "schedule": tasks.usable,
        **dict.fromkeys(("celery-tasks", "celery-summary"), uses_celery_outbox()),
        "lab": has_participants(),
    }
