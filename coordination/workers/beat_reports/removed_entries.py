"""Finds the failing entries of a beat that were deleted or disabled, and so never succeed again.

A change of `beat_schedule` needs no such check, because it makes another record.
"""

from collections.abc import Collection
from typing import Any

from coordination.connections.django_db.deadlines import statement_deadline
from coordination.connections.django_db.lifecycle import close_old_connections


def removed_entries(scheduler: Any, source: str, names: Collection[str]) -> set[str]:
    """Return those of the names that the scheduler from the package `source` no longer sends."""
    # The scheduler's own `schedule` lacks the entries that are not due soon.
    if source == "django_celery_beat":
        return set(names) - _enabled_in_database(scheduler, names)
    if source == "redbeat":
        return {name for name in names if not _is_enabled_in_redis(scheduler, name)}
    return set()


def _enabled_in_database(scheduler: Any, names: Collection[str]) -> set[str]:
    enabled = scheduler.Model.objects.filter(name__in=list(names), enabled=True)
    try:
        with statement_deadline(enabled.db):
            return set(enabled.values_list("name", flat=True))
    finally:
        close_old_connections()


def _is_enabled_in_redis(scheduler: Any, name: str) -> bool:
    key = scheduler.app.redbeat_conf.key_prefix + name
    try:
        return bool(scheduler.Entry.from_key(key, app=scheduler.app).enabled)
    except KeyError:
        return False
