"""Finishes the groups whose last part no worker has noted, and prunes old groups."""

import logging
from collections import defaultdict
from collections.abc import Sequence
from datetime import datetime, timedelta
from typing import Final

from django.core.exceptions import ImproperlyConfigured
from django.db.models import Count, OuterRef, Q, QuerySet, Subquery
from django.utils import timezone

from coordination import conf
from coordination.base.observer.database_jobs import DatabaseJob
from coordination.base.observer.polling_loop import DueWork
from coordination.connections.database_errors import is_outage
from coordination.connections.django_db.introspection import has_table, writable_aliases
from coordination.connections.django_db.replicas import is_replica
from coordination.django_tasks.follow_ups import groups
from coordination.django_tasks.follow_ups.tables import PartOutcome, TaskGroup, TaskPart
from coordination.django_tasks.framework import InvalidTask
from coordination.django_tasks.row_states import OPEN_STATUSES
from coordination.django_tasks.tables import TaskRow
from coordination.exceptions import CoordinationError

logger = logging.getLogger(__name__)

TABLE: Final = TaskGroup._meta.db_table
GROUPS_MAX: Final = 500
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
    unfinished = [group for group in due if group.finished_at is None]
    # First, so that a group whose final step is refused does not hold up the others.
    _schedule_checks(unfinished, using)
    waiting = _only_waiting(unfinished, using)
    for group in due:
        if group.finished_at is not None:
            _prune(group, using)
        elif group.pk not in waiting:
            _check(group, own.filter(pk=group.pk, finished_at=None))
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


def _schedule_checks(due: Sequence[TaskGroup], using: str) -> None:
    now = timezone.now()
    ids_by_time = defaultdict(list)
    for group in due:
        ids_by_time[_next_check(now, age=now - group.created_at)].append(group.pk)
    for check_at, ids in ids_by_time.items():
        groups.open_groups(using).filter(pk__in=ids).update(check_at=check_at)


def _next_check(now: datetime, *, age: timedelta) -> datetime:
    """Return a multiple of `CHECK_MIN`, so that many groups are due together."""
    latest = now + min(max(age / 10, CHECK_MIN), CHECK_MAX)
    into_minute = timedelta(seconds=latest.second, microseconds=latest.microsecond)
    return latest - into_minute % CHECK_MIN


def _only_waiting(due: Sequence[TaskGroup], using: str) -> set[str]:
    """Return ids of groups that have pending parts, none of which has ended or lacks its task."""
    size_max = PAGES_MAX * groups.PAGE
    ids = [group.pk for group in due if group.results_database == using and group.size <= size_max]
    # A subquery, because a join could make the database read all tasks.
    status = Subquery(TaskRow.objects.filter(pk=OuterRef("task_id")).values("status"))
    pending = TaskPart.objects.using(using).filter(group_id__in=ids, outcome=PartOutcome.PENDING)
    is_unfinished = Q(status__in=OPEN_STATUSES)
    counts = (
        pending.alias(status=status)
        .values_list("group_id")
        .annotate(parts=Count("pk"), unfinished=Count("pk", filter=is_unfinished))
    )
    return {group_id for group_id, parts, unfinished in counts if parts == unfinished}


def _check(group: TaskGroup, same_group: QuerySet[TaskGroup]) -> None:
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
