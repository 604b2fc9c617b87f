"""Reads the overview's panels of commits and tasks.

They are a topic of their own, so that a slow database of task results delays no other figure.
"""

from __future__ import annotations

from dataclasses import asdict, replace
from datetime import UTC, datetime, timedelta
from functools import lru_cache
from typing import Any, Final

from coordination import conf
from coordination.base.admin.windows import up_to_cap
from coordination.celery_outbox.core.states import AWAITING_OPERATOR
from coordination.celery_outbox.operator.samples import by_due
from coordination.connections.django_db.deadlines import statement_deadline
from coordination.django_tasks.configured_backends import task_backends
from coordination.django_tasks.core.run_summaries import RunCount, TaskRun, summarize
from coordination.django_tasks.operator.last_errors import read_last_errors
from coordination.django_tasks.operator.recent_runs import recent_runs
from coordination.django_tasks.operator.scopes import count_by_state
from coordination.health.api import uses_celery_outbox
from coordination.transactions.endings import queries as ending_queries

from ..celery_tasks.backlogs import read_waiting
from ..celery_tasks.summaries import read_activity
from ..celery_tasks.table import read_each
from ..database import query_timeout
from ..format.timestamps import now_ms
from ..limits import COUNT_MAX, SIDE_READ_S, WORK_REREAD_MS
from .background_reads import BackgroundReads
from .last_readings import FigureReading, LastReadings
from .unused_pages import has_participants
from .work_panels import (
    CELERY,
    COMMITS,
    TASKS,
    WINDOW_S,
    WorkPanel,
    celery_panel,
    commit_panel,
    failing_tasks,
    task_panel,
)

PANEL_ROWS: Final = 3_000
"""The panel is read again and again, so it reads little more than lies between two rollups."""

_COMMIT_READS: Final = LastReadings[list[WorkPanel]]()
_TASK_READS: Final = BackgroundReads[list[WorkPanel]](SIDE_READ_S)
_CELERY_READS: Final = BackgroundReads[list[WorkPanel]](SIDE_READ_S)


def read_work(at_ms: int) -> dict[str, Any]:
    """Return the panels as JSON data. All viewers share one read for `WORK_REREAD_MS`."""
    return _read_once(at_ms // WORK_REREAD_MS)


def read_fresh_work() -> dict[str, Any]:
    """Read the panels again, so that a page's updates are not older than the page."""
    _read_once.cache_clear()
    return read_work(now_ms())


@lru_cache(maxsize=1)
def _read_once(_period: int) -> dict[str, Any]:
    panels = _with_age(_COMMIT_READS.read("commits", _read_commits), unknown=COMMITS)
    if task_backends().usable:
        panels += _with_age(_TASK_READS.read({"tasks": _read_tasks})["tasks"], unknown=TASKS)
    if uses_celery_outbox():
        panels += _with_age(_CELERY_READS.read({"celery": _read_celery})["celery"], unknown=CELERY)
    return {"work": [asdict(panel) for panel in panels]}


def _with_age(reading: FigureReading[list[WorkPanel]], *, unknown: WorkPanel) -> list[WorkPanel]:
    if reading.value is None:
        return [unknown]
    return [replace(panel, last_read_ms=reading.last_read_ms) for panel in reading.value]


def _read_commits() -> list[WorkPanel]:
    """Return the panel of commits, or no panel if the project makes none."""
    is_configured = conf.current().atomic_databases or has_participants()
    with query_timeout():
        if not (is_configured or ending_queries.has_endings()):
            return []
        found = ending_queries.summaries(WINDOW_S)
    return [commit_panel(found.rows, is_capped=found.is_capped)]


def _read_celery() -> list[WorkPanel] | None:
    activity = read_activity(WINDOW_S, limit=PANEL_ROWS)
    stranded, waiting = read_each(_count_stranded), read_waiting()
    # The figures of the other databases must not pass for the total.
    if activity.unreadable or stranded.errors or waiting.unreadable:
        return None
    queues = waiting.queues.values()
    due = RunCount(sum(each.waiting for each in queues), any(each.is_capped for each in queues))
    return [celery_panel(activity, stranded=sum(stranded.found.values()), waiting=due)]


def _count_stranded(using: str) -> int:
    return sum(up_to_cap(by_due(using, state)).count() for state in AWAITING_OPERATOR)


def _read_tasks() -> list[WorkPanel]:
    with query_timeout():
        return [_summarize_tasks(task_backends().databases)]


def _summarize_tasks(databases: list[str]) -> WorkPanel:
    since = datetime.now(UTC) - timedelta(seconds=WINDOW_S)
    runs: list[TaskRun] = []
    group_max = COUNT_MAX
    waiting = 0
    for using in databases:
        with statement_deadline(using):
            found, limit = recent_runs(since, using=using)
            waiting += count_by_state(using)["waiting"]
        runs += found
        group_max = min(group_max, limit)
    summaries = summarize(runs, group_max=group_max)
    errors: dict[str, str] = {}
    for using in databases:
        with statement_deadline(using):
            errors |= read_last_errors(list(failing_tasks(summaries)), using=using)
    return task_panel(summaries, runs=runs, errors=errors, waiting=waiting, now_ms=now_ms())
