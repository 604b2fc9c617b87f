"""Finishes the groups whose last part no worker has noted, and prunes old groups."""

import logging
from datetime import timedelta
from typing import Final

from django.core.exceptions import ImproperlyConfigured
from django.db.models import QuerySet
from django.utils import timezone

from coordination import conf
from coordination.connections.database_errors import is_outage
from coordination.connections.django_db.introspection import has_table, writable_aliases
from coordination.connections.django_db.replicas import is_replica
from coordination.django_tasks.follow_ups import groups
from coordination.django_tasks.follow_ups.tables import PartOutcome, TaskGroup, TaskPart
from coordination.django_tasks.framework import InvalidTask
from coordination.exceptions import CoordinationError
from coordination.observing.database_jobs import DatabaseJob
from coordination.observing.polling_loop import DueWork

logger = logging.getLogger(__name__)

TABLE: Final = TaskGroup._meta.db_table
GROUPS_MAX: Final = 100
PAGES_MAX: Final = 10
PRUNE_BATCH: Final = 10_000
CHECK_MIN: Final = timedelta(seconds=2)
CHECK_MAX: Final = timedelta(seconds=10)
"""A group is checked after a tenth of its age, within these limits."""


def job() -> DatabaseJob:
    """Return the sweeper's job for the groups of a database."""
    next_due = f"SELECT min(check_at) FROM {TABLE} WHERE node = '{conf.current().node}'"  # noqa: S608
    work = DueWork(sql=next_due, poll_s=CHECK_MIN.total_seconds(), table=TABLE)
    return DatabaseJob(name="Finishing the task groups of", step=step, work=work)


def step(using: str) -> int:
    """Check or prune a batch of the groups that are due, and return their number."""
    if not _has_groups(using):
        return 0
    own = TaskGroup.objects.using(using).filter(node=conf.current().node)
    due = list(own.filter(check_at__lte=timezone.now()).order_by("check_at")[:GROUPS_MAX])
    for group in due:
        if group.finished_at is None:
            _check(group, own.filter(pk=group.pk, finished_at=None))
        else:
            _prune(group, using)
    return len(due)


def finish_all() -> int:
    """Check all parts of every open group, and return how many groups have finished."""
    finished = 0
    for using in filter(_has_groups, writable_aliases()):
        for group in groups.open_groups(using).order_by("created_at"):
            cursor = _scan(group, 0)
            while cursor:
                cursor = _scan(group, cursor)
            finished += groups.finish_if_done(group)
    return finished


def _has_groups(using: str) -> bool:
    return not is_replica(using) and has_table(using, TABLE)


def _check(group: TaskGroup, same_group: QuerySet[TaskGroup]) -> None:
    now = timezone.now()
    # First, so that a group whose final step is refused does not hold up the others.
    same_group.update(check_at=now + min(max((now - group.created_at) / 10, CHECK_MIN), CHECK_MAX))
    try:
        cursor = _scan(group, group.scanned_to)
        if not groups.finish_if_done(group) and cursor != group.scanned_to:
            same_group.update(scanned_to=cursor)
    except (CoordinationError, ImproperlyConfigured, InvalidTask) as error:
        if is_outage(error):
            raise
        logger.warning("Could not enqueue the final step of task group %s: %s", group.pk, error)


def _scan(group: TaskGroup, cursor: int) -> int:
    """Note the outcomes of some pending parts after a cursor. Return the next one, or 0."""
    pending = groups.parts_of(group).filter(outcome=PartOutcome.PENDING).order_by("pk")
    for _ in range(PAGES_MAX):
        page = dict(pending.filter(pk__gt=cursor).values_list("pk", "task_id")[: groups.PAGE])
        groups.note_outcomes(group, set(page.values()))
        if len(page) < groups.PAGE:
            return 0
        cursor = max(page)
    return cursor


def _prune(group: TaskGroup, using: str) -> None:
    ids = list(groups.parts_of(group).values_list("pk", flat=True)[:PRUNE_BATCH])
    for start in range(0, len(ids), groups.PAGE):
        TaskPart.objects.using(using).filter(pk__in=ids[start : start + groups.PAGE]).delete()
    if len(ids) < PRUNE_BATCH:
        TaskGroup.objects.using(using).filter(pk=group.pk).delete()
