"""Builds the overview's first panels: recent commits and tasks, with the names that fail most."""

from __future__ import annotations

from collections.abc import Callable, Iterable, Mapping, Sequence
from dataclasses import dataclass, replace
from typing import Final
from urllib.parse import quote, urlencode

from django.utils.text import format_lazy
from django.utils.translation import gettext_lazy as _
from django.utils.translation import ngettext_lazy, pgettext_lazy

from coordination.django_tasks.core.run_summaries import RunCount, TaskRun, TaskSummary
from coordination.transactions.core.endings import CommitSummary, EndingCount
from coordination.translatable import Text

from ..celery_tasks.rows import task_path
from ..celery_tasks.summaries import RUN_STATES, CeleryActivity
from ..format.humanize import capped, number
from ..format.timestamps import epoch_ms
from ..limits import COUNT_MAX, LONG_RUN_MS, WORK_NAMES

WINDOW_S: Final = 15 * 60
_RANGE: Final = "?range=15m"


@dataclass(frozen=True, slots=True)
class WorkLink:
    """A route and the rest of the URL. The feed does not know the dashboard's URL prefix."""

    page: str
    suffix: str


@dataclass(frozen=True, slots=True)
class WorkFigure:
    """One total of a panel."""

    label: Text
    value: Text
    hue: str = ""


@dataclass(frozen=True, slots=True, kw_only=True)
class WorkRow:
    """A name that fails, or a task that has been running since `since_ms`."""

    name: Text
    link: WorkLink
    hue: str
    note: Text
    error: str = ""
    """The latest error, which occurred at `failed_ms`."""
    failed_ms: int | None = None
    since_ms: int | None = None


@dataclass(frozen=True, slots=True, kw_only=True)
class WorkPanel:
    """The recent commits or tasks. Without figures, they have never been read."""

    key: str
    icon: str
    title: Text
    link: WorkLink
    figures: tuple[WorkFigure, ...] = ()
    rows: tuple[WorkRow, ...] = ()
    last_read_ms: int | None = None
    """When the figures and rows were read, if they are outdated."""


COMMITS: Final = WorkPanel(
    key="commits", icon="tx", title=_("Commits"), link=WorkLink("commit-summary", _RANGE)
)
TASKS: Final = WorkPanel(
    key="tasks", icon="check", title=_("Tasks"), link=WorkLink("task-summary", _RANGE)
)
CELERY: Final = WorkPanel(
    key="celery", icon="send", title=_("Celery tasks"), link=WorkLink("celery-summary", _RANGE)
)


def commit_panel(summaries: Sequence[CommitSummary], *, is_capped: bool) -> WorkPanel:
    """Build the panel of commits from their summaries, which have the worst name first."""
    done = RunCount(sum(summary.done for summary in summaries), is_capped)
    refused = RunCount(sum(summary.refused for summary in summaries), is_capped)
    failed = RunCount(sum(summary.failed for summary in summaries), is_capped)
    figures = (
        _total(_("Committed"), [done]),
        _total(pgettext_lazy("task status", "Failed"), [failed], alarm="bad"),
        _total(_("Declined"), [refused]),
    )
    failing = [
        _failing_commit(summary, latest)
        for summary in summaries
        if (latest := summary.latest_failure)
    ]
    rows = _worst_and_latest(failing, lambda row: row.failed_ms)
    return replace(COMMITS, figures=figures, rows=tuple(rows))


def failing_tasks(summaries: Iterable[TaskSummary]) -> dict[str, TaskSummary]:
    """Return the summaries that the panel lists, by the id of the task that failed last."""
    failing = {summary.last_failure_id: summary for summary in summaries if summary.last_failure_id}
    ids = _worst_and_latest(list(failing), lambda id_: epoch_ms(failing[id_].last_failure_at))
    return {task_id: failing[task_id] for task_id in ids}


def _worst_and_latest[Item](
    worst_first: list[Item], failed_ms: Callable[[Item], int | None]
) -> list[Item]:
    """Choose the names to list. An incident that has ended must not hide the latest failure."""
    chosen = worst_first[:WORK_NAMES]
    latest = max(worst_first, key=lambda item: failed_ms(item) or 0, default=None)
    if latest is not None and latest not in chosen:
        chosen[-1] = latest
    return chosen


def task_panel(
    summaries: Sequence[TaskSummary],
    *,
    runs: Iterable[TaskRun],
    errors: Mapping[str, str],
    waiting: int,
    now_ms: int,
) -> WorkPanel:
    """Build the panel of tasks. `errors` has the error of each task of `failing_tasks()`."""
    failed = [summary.failed for summary in summaries]
    retrying = [summary.retrying for summary in summaries]
    running = [summary.running for summary in summaries]
    figures = (
        _total(_("Runs"), [summary.runs for summary in summaries]),
        _total(pgettext_lazy("task status", "Failed"), failed, alarm="bad"),
        _total(pgettext_lazy("task status", "Retrying"), retrying, alarm="wait"),
        _total(pgettext_lazy("task status", "Running"), running),
        WorkFigure(pgettext_lazy("task status", "Waiting"), capped(waiting, COUNT_MAX)),
    )
    failing = [
        _failing_task(summary, task_id=task_id, error=errors.get(task_id, ""))
        for task_id, summary in failing_tasks(summaries).items()
    ]
    return replace(TASKS, figures=figures, rows=(*failing, *_long_runs(runs, now_ms)))


def celery_panel(activity: CeleryActivity, *, stranded: int, waiting: RunCount) -> WorkPanel:
    """Build the panel of Celery tasks. A resent task shows that a broker or worker has lost it."""
    count = activity.count
    resent = RunCount(
        activity.resent, is_capped=activity.resent > 0 and bool(activity.capped_states)
    )
    figures = (
        _total(_("Runs"), [count(*RUN_STATES)]),
        _total(pgettext_lazy("task status", "Failed"), [count("failed")], alarm="bad"),
        _total(_("Resent"), [resent], alarm="wait"),
        WorkFigure(_("Lost or held"), capped(stranded, COUNT_MAX), "bad" if stranded else ""),
        _total(pgettext_lazy("task status", "Waiting"), [waiting]),
    )
    rows = [
        replace(
            _failing_task(summary, task_id=task_id, error=activity.last_error(summary.task)),
            link=WorkLink("celery-tasks", task_path(task_id)),
        )
        for task_id, summary in failing_tasks(activity.summaries()).items()
    ]
    return replace(CELERY, figures=figures, rows=tuple(rows))


def _total(label: Text, counts: Sequence[RunCount], *, alarm: str = "") -> WorkFigure:
    value = sum(count.value for count in counts)
    is_capped = any(count.is_capped for count in counts)
    return WorkFigure(label, _count_text(RunCount(value, is_capped)), alarm if value else "")


def _count_text(count: RunCount) -> str:
    return number(count.value) + ("+" if count.is_capped else "")


def _failing_commit(summary: CommitSummary, latest: EndingCount) -> WorkRow:
    note = _("{failed} of {total} failed")
    return WorkRow(
        name=summary.name or _("Other names"),
        link=WorkLink("commit-summary", f"{_RANGE}&{urlencode({'name': summary.name})}"),
        hue="bad" if summary.is_mostly_failing else "wait",
        note=format_lazy(note, failed=number(summary.failed), total=number(summary.total)),
        error=latest.error,
        failed_ms=latest.last_ms,
    )


def _failing_task(summary: TaskSummary, *, task_id: str, error: str) -> WorkRow:
    attempts = summary.failed_attempts
    note = ngettext_lazy("{count} failed attempt", "{count} failed attempts", attempts.value)
    return WorkRow(
        name=summary.task,
        link=_task_link(task_id),
        hue="bad" if summary.is_mostly_failing else "wait",
        note=format_lazy(note, count=_count_text(attempts)),
        error=error,
        failed_ms=epoch_ms(summary.last_failure_at),
    )


def _long_runs(runs: Iterable[TaskRun], now_ms: int) -> list[WorkRow]:
    """Return the longest-running task of each name, the oldest first."""
    running = (run for run in runs if run.state == "running")
    rows: dict[str, WorkRow] = {}
    for run in sorted(running, key=lambda run: run.changed_at):
        since_ms = epoch_ms(run.changed_at) or now_ms
        if run.task not in rows and now_ms - since_ms >= LONG_RUN_MS:
            rows[run.task] = WorkRow(
                name=run.task,
                link=_task_link(run.id),
                hue="busy",
                note=pgettext_lazy("task status", "Running"),
                since_ms=since_ms,
            )
    return list(rows.values())[:WORK_NAMES]


def _task_link(task_id: str) -> WorkLink:
    return WorkLink("task-results", f"{quote(task_id)}/")
