"""Decides which pages the menus and the search leave out. Their URLs keep working."""

from __future__ import annotations

from collections.abc import Mapping
from typing import Final

from coordination import conf
from coordination.connections.backend_settings import cache_aliases
from coordination.django_tasks.configured_backends import task_backends
from coordination.kernel.settings.values import DATABASE, RABBITMQ

_OPTIONAL_PAGES: Final = frozenset(
    {"caches", "rings", "task-results", "task-summary", "schedule", "waits", "lab"}
)

# Locks and local participants need no setting, and another project may write to the same records.
_TOTALS: Final = {"caches": "total_caches", "waits": "total_locks", "lab": "total_transactions"}


def unused_pages(counts: Mapping[str, int]) -> frozenset[str]:
    """Return the routes of the pages for features that are neither configured nor recorded.

    `counts` has the totals of `count_records()`. A page stays if its total is unknown.
    """
    recorded = {page for page, total in _TOTALS.items() if counts.get(total) != 0}
    return _OPTIONAL_PAGES - _configured_pages() - recorded


def _configured_pages() -> set[str]:
    settings = conf.current()
    tasks = task_backends()
    membership_backends = {store.backend for store in settings.stores.values()}
    membership_backends -= {DATABASE, RABBITMQ}
    entries = {
        "caches": cache_aliases(),
        "rings": membership_backends or cache_aliases("WriteMigrateCache"),
        "task-results": tasks.usable or tasks.errors,  # the page explains the errors
        "task-summary": tasks.usable,
        "schedule": tasks.usable,
        "lab": settings.participants or settings.peers,
    }
    return {page for page, configured in entries.items() if configured}
