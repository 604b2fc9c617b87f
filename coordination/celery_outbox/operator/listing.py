"""Bounds the lists of rows, counts them, and fixes the rows of an action."""

from collections import Counter
from collections.abc import Collection, Iterable, Sequence
from dataclasses import replace
from typing import Any

from django.db import connections
from django.db.models import BooleanField, Q, QuerySet
from django.db.models.expressions import RawSQL
from django.db.models.functions import Coalesce
from django.db.models.lookups import In

from coordination.admin_base.task_actions import TASKS_MAX, TaskSelection
from coordination.admin_base.windows import Coverage, RowWindow, up_to_cap
from coordination.celery_outbox.core.states import AWAITING_OPERATOR, CeleryState
from coordination.celery_outbox.operator.labels import STATE_LABELS
from coordination.celery_outbox.operator.samples import by_due
from coordination.celery_outbox.row_changes import messages
from coordination.celery_outbox.row_sql import TABLE


def cover(
    using: str, window: RowWindow, *, period: Q, states: Collection[str], task_ids: Collection[str]
) -> Coverage:
    """Return the rows that a filter searches.

    These are the newest of the period, the latest of each state, and those with one of the ids.
    """
    rows = messages(using)
    newest = window.cover(rows.filter(period), "created_us")
    if not newest.is_partial:
        return newest
    parts = [by_due(using, CeleryState(state)).reverse() for state in states or AWAITING_OPERATOR]
    if states and not any(window.cover(part, "due_us").is_partial for part in parts):
        return Coverage(condition=_among(parts, limit=window.rows))
    parts.append(rows.filter(period).order_by("-created_us"))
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


def in_states(states: Collection[str]) -> Q:
    """Return a condition on the state that leaves the choice of an index to `cover`.

    The database would read a whole backlog if its statistics are from before that backlog.
    """
    return Q(In(Coalesce("state", "state"), list(states)))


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


def eligible_rows(rows: QuerySet[Any], states: Sequence[str]) -> list[tuple[str, str, str]]:
    """Return the id, name and state of the oldest rows in these states, for `to_selection`."""
    found: list[tuple[str, str, str]] = []
    for state in states:
        oldest = rows.filter(state=state).order_by("due_us").values_list("pk", "task", "state")
        found += oldest[: TASKS_MAX + 1 - len(found)]
    return found


def to_selection(found: Iterable[tuple[str, str, str]], *, omissions: str = "") -> TaskSelection:
    """Return what a confirmation shows."""
    rows = list(found)
    counts = Counter((task, state) for _id, task, state in rows[:TASKS_MAX]).most_common()
    return TaskSelection(
        ids=[row[0] for row in rows[:TASKS_MAX]],
        groups=[(task, STATE_LABELS[state], count) for (task, state), count in counts],
        has_more=len(rows) > TASKS_MAX,
        omissions=omissions,
    )
