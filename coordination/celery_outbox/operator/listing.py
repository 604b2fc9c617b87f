"""Bounds the lists of rows, counts them, and fixes the rows of an action."""

from collections import Counter
from collections.abc import Collection, Iterable, Iterator, Sequence
from dataclasses import replace
from typing import Any, Final

from django.db import connections
from django.db.models import BigIntegerField, BooleanField, Q, QuerySet
from django.db.models.expressions import RawSQL

from coordination.base.admin import windows
from coordination.base.admin.task_actions import TASKS_MAX, TaskSelection
from coordination.base.admin.windows import Coverage, RowWindow, up_to_cap
from coordination.celery_outbox.core.repeats import IS_REPEATED
from coordination.celery_outbox.core.states import REPAIRABLE, UNFINISHED, CeleryState
from coordination.celery_outbox.operator.labels import FILTER_LABELS
from coordination.celery_outbox.operator.row_texts import LARGE_COLUMNS
from coordination.celery_outbox.operator.samples import by_due
from coordination.celery_outbox.operator.shown_states import (
    PENDING_STATES,
    RETRYING,
    UNSTARTED,
    WAITING,
    shown_state,
    stored_states,
)
from coordination.celery_outbox.row_changes import messages
from coordination.celery_outbox.row_sql import TABLE
from coordination.celery_outbox.tables import CeleryMessage

PAGE_ROWS: Final = 200


def is_repeated() -> Q:
    """Return the condition for the rows that were sent again or started twice."""
    return Q(RawSQL(IS_REPEATED, (), BooleanField()))  # noqa: S611


def _newest_repeated(rows: QuerySet[Any]) -> QuerySet[Any]:
    """Return the repeated rows in an order that only their index has, whatever the statistics."""
    at_us = RawSQL("created_us + 0", (), BigIntegerField())
    repeated: QuerySet[Any] = rows.filter(is_repeated()).annotate(repeat_us=at_us)
    return repeated.order_by("-repeat_us")


def repeated_pages(rows: QuerySet[CeleryMessage]) -> Iterator[list[CeleryMessage]]:
    """Yield those of these rows that were sent again or started twice, newest first."""
    repeated = _newest_repeated(rows).defer(*LARGE_COLUMNS).order_by("-repeat_us", "-id")
    remaining = repeated
    while page := list(remaining[:PAGE_ROWS]):
        yield page
        last = page[-1]
        remaining = repeated.filter(repeat_us__lte=last.created_us)
        remaining = remaining.exclude(created_us=last.created_us, id__gte=last.id)


def cover(
    using: str,
    window: RowWindow,
    *,
    period: Q,
    states: Collection[str],
    task_ids: Collection[str],
    only_repeated: bool = False,
) -> Coverage:
    """Return the rows that a filter searches.

    These are the newest of the period, the latest of each state, the newest repeated ones, and
    those with one of the ids. Without `states`, it takes those on which an action may run.
    """
    rows = messages(using)
    repeated = _newest_repeated(rows.filter(period))
    has_index = connections[using].vendor == "postgresql"
    if only_repeated and has_index:
        covered = window.cover(repeated, "repeat_us")
        return replace(covered, condition=_among([repeated], limit=window.rows))
    newest = window.cover(rows.filter(period), "created_us")
    if not newest.is_partial:
        return newest
    stored = sorted(stored_states(states)) or (*REPAIRABLE, *UNFINISHED)
    parts = [by_due(using, CeleryState(state)).reverse() for state in stored]
    if states and not any(window.cover(part, "due_us").is_partial for part in parts):
        return Coverage(condition=_among(parts, limit=window.rows))
    if WAITING in states or RETRYING in states:  # scheduled rows are due later, and would hide them
        parts += (by_due(using, state) for state in UNSTARTED)
    parts.append(rows.filter(period).order_by("-created_us"))
    if has_index:
        parts.append(repeated)
    if task_ids:
        parts.append(rows.filter(task_id__in=task_ids).order_by("task_id"))
    return replace(newest, condition=_among(parts, limit=window.rows))


def _among(parts: Sequence[QuerySet[Any]], *, limit: int | None) -> Q:
    """Return the condition for the first rows of each query.

    Only a limit makes the database keep to each query's index, whatever its statistics say.
    """
    using = parts[0].db
    compiled = [part.values_list("id")[:limit].query.get_compiler(using).as_sql() for part in parts]
    ids = " UNION ALL ".join(f"SELECT id FROM ({sql}) part" for sql, _params in compiled)
    # With IN, PostgreSQL may prefer to read the table once.
    test = f"= ANY (ARRAY({ids}))" if connections[using].vendor == "postgresql" else f"IN ({ids})"
    params = [param for _sql, values in compiled for param in values]
    return Q(RawSQL(f"{TABLE}.id {test}", params, BooleanField()))  # noqa: S611


def count_by_state(using: str) -> Counter[str]:
    """Count the rows of each state to just above `COUNT_MAX`, in one statement."""
    selects, params = [], list[Any]()
    for state in CeleryState:
        sql, values = up_to_cap(by_due(using, state)).query.get_compiler(using).as_sql()
        selects.append(f"(SELECT count(*) FROM ({sql}) part)")
        params += values
    with connections[using].cursor() as cursor:
        cursor.execute(f"SELECT {', '.join(selects)}", params)
        return Counter(dict(zip(map(str, CeleryState), cursor.fetchone(), strict=True)))


def count_pending(using: str) -> tuple[Counter[str], bool]:
    """Count the saved and sent rows by their shown state. Also return whether all were counted.

    No index tells these states apart, so this reads the rows that are due first: enough for one
    of the counts to pass `COUNT_MAX`.
    """
    limit = len(PENDING_STATES) * windows.COUNT_MAX + 1
    counts = Counter[str]()
    is_complete = True
    for state in UNSTARTED:
        rows = list(by_due(using, state).values_list("retries", "eta_us")[:limit])
        counts.update(shown_state(state, retries=retries, eta_us=eta) for retries, eta in rows)
        is_complete &= len(rows) < limit
    return counts, is_complete


def eligible_rows(rows: QuerySet[Any], states: Sequence[str]) -> list[tuple[str, str, str]]:
    """Return the id, name and shown state of the oldest rows in these states."""
    found: list[tuple[str, str, str]] = []
    for state in states:
        oldest = rows.filter(state=state).order_by("due_us")
        columns = oldest.values_list("pk", "task", "retries", "eta_us")
        for key, task, retries, eta_us in columns[: TASKS_MAX + 1 - len(found)]:
            found.append((key, task, shown_state(state, retries=retries, eta_us=eta_us)))
    return found


def to_selection(found: Iterable[tuple[str, str, str]], *, omissions: str = "") -> TaskSelection:
    """Return what a confirmation shows."""
    rows = list(found)
    counts = Counter((task, state) for _id, task, state in rows[:TASKS_MAX]).most_common()
    return TaskSelection(
        ids=[row[0] for row in rows[:TASKS_MAX]],
        groups=[(task, FILTER_LABELS[state], count) for (task, state), count in counts],
        has_more=len(rows) > TASKS_MAX,
        omissions=omissions,
    )
