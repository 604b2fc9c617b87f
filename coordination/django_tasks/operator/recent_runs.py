"""Reads the names of the stored tasks, and a limited number of recent runs of each."""

from __future__ import annotations

from datetime import datetime
from typing import Any, Final

from django.db.models import Q, QuerySet, Window
from django.db.models.functions import Coalesce, Least, RowNumber

from coordination.base.admin.windows import COUNT_MAX
from coordination.connections.django_db.database import is_postgresql
from coordination.django_tasks import indexes
from coordination.django_tasks.core.run_summaries import TaskRun
from coordination.django_tasks.operator.index_scans import (
    Sql,
    by_stage,
    found_by,
    limited,
    union,
    values_of,
)
from coordination.django_tasks.operator.states import attempt_count, listed_tasks
from coordination.runtime.datetimes import for_database

RUNS_MAX: Final = 20_000
GROUP_MIN: Final = 20
"""With many task names, their groups share `RUNS_MAX` rows, but each gets at least this many."""

# The newest row for each key of an index, with one lookup each.
_NEWEST_BY_KEY: Final = """
WITH RECURSIVE newest(key, changed_at, name, is_queued) AS (
    (SELECT {key}, {time}, {name}, status = 'READY' FROM concord_task
        WHERE {condition} ORDER BY 1 DESC, 2 DESC LIMIT 1)
    UNION ALL
    SELECT following.* FROM newest, LATERAL (
        SELECT {key}, {time}, {name}, status = 'READY' FROM concord_task
        WHERE {condition} AND {key} < newest.key ORDER BY 1 DESC, 2 DESC LIMIT 1) following)
"""
_RUNS_OF_GROUPS: Final = f"""
SELECT address FROM unnest(%s::bigint[]) groups(key), LATERAL (
    SELECT ctid AS address FROM concord_task
    WHERE {indexes.HAS_OUTCOME} AND {indexes.OUTCOME_KEY} = key
        AND {indexes.ENDED_AT} >= %s::timestamptz
    ORDER BY {indexes.ENDED_AT} DESC LIMIT (SELECT %s::int)) runs"""  # noqa: S608


def task_names(using: str) -> list[str]:
    """Return the names of the stored tasks. One whose only tasks are running may be missing."""
    if not is_postgresql(using):
        return sorted(listed_tasks(using).values_list("task", flat=True).distinct())
    newest = _newest_by_key(indexes.NAME_KEY, "enqueued_at", indexes.IS_NOT_RUNNING)
    (names,) = values_of([newest.inside("{} SELECT array_agg(DISTINCT name) FROM newest")], using)
    return sorted(filter(None, names or ()))


def recent_runs(since: datetime, *, using: str) -> tuple[list[TaskRun], int]:
    """Return the arguments of `summarize()`: the runs, and the limit of a group.

    These tasks have finished since that time, or have started at any time and not finished.
    Cancelled ones are left out.
    """
    tasks = listed_tasks(using).annotate(
        attempt_count=attempt_count(), changed_at=Coalesce("finished_at", "last_attempted_at")
    )
    is_recent = Q(changed_at__gte=for_database(since, using=using))
    is_unfinished = Q(changed_at__isnull=False) & ~Q(state__in=("failed", "successful"))
    in_range = tasks.filter(is_recent | is_unfinished)
    if is_postgresql(using):
        addresses, group_max = _indexed_runs(since, using)
        newest = in_range.filter(found_by(addresses))
    else:
        group_max = COUNT_MAX
        newest = _ranked(in_range.filter(is_cancelled=False)).filter(rank__lte=group_max + 1)
    columns = ("pk", "task", "status", "state", "attempt_count", "last_attempted_at", "changed_at")
    return [TaskRun(*row) for row in newest.values_list(*columns)], group_max


def _indexed_runs(since: datetime, using: str) -> tuple[Sql, int]:
    newest = _newest_by_key(indexes.OUTCOME_KEY, indexes.ENDED_AT, indexes.HAS_OUTCOME)
    keys = "{} SELECT ARRAY(SELECT key FROM newest WHERE is_queued = %s AND changed_at >= %s)"
    lookups = [newest.inside(keys, True, "-infinity"), newest.inside(keys, False, since)]
    queued, finished = values_of(lookups, using)
    share = RUNS_MAX // max(len(queued) + len(finished), 1)
    group_max = min(max(share, GROUP_MIN), COUNT_MAX)
    # The workers' slots bound the running tasks.
    running = limited(by_stage(listed_tasks(using), indexes.TaskStage.RUNNING), RUNS_MAX)
    queries = [
        Sql(_RUNS_OF_GROUPS, (queued, "-infinity", group_max + 1)),
        Sql(_RUNS_OF_GROUPS, (finished, since, group_max + 1)),
        running.inside("SELECT address FROM ({}) running"),
    ]
    return union(queries), group_max


def _newest_by_key(key: str, time: str, condition: str) -> Sql:
    return Sql(_NEWEST_BY_KEY.format(key=key, time=time, name=indexes.NAME, condition=condition))


def _ranked(tasks: QuerySet[Any]) -> QuerySet[Any]:
    group = ("task", "status", Least("attempt_count", 2))
    rank = Window(RowNumber(), partition_by=group, order_by="-changed_at")
    ranked: QuerySet[Any] = tasks.alias(rank=rank)
    return ranked
