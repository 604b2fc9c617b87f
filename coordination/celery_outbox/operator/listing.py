"""Bounds the lists of rows, counts them, and fixes the rows of an action."""

from collections import Counter
from collections.abc import Collection, Iterable, Sequence
from dataclasses import replace
from typing import Any

from django.db import connections
from django.db.models import Q, QuerySet

from coordination.admin_base.task_actions import TASKS_MAX, TaskSelection
from coordination.admin_base.windows import Coverage, RowWindow, up_to_cap
from coordination.celery_outbox.core.states import AWAITING_OPERATOR, CeleryState
from coordination.celery_outbox.operations import messages
from coordination.celery_outbox.operator.labels import STATE_LABELS
from coordination.celery_outbox.operator.samples import by_due


def cover(
    using: str, window: RowWindow, *, period: Q, states: Collection[str], task_ids: Collection[str]
) -> Coverage:
    """Return the rows that a filter searches.

    These are the newest of the period, the latest of each state, and those with one of the ids.
    """
    newest = window.cover(messages(using).filter(period), "created_us")
    if not newest.is_partial:
        return newest
    of_states, is_partial = Q(), not states
    for state in states or AWAITING_OPERATOR:
        latest = window.cover(messages(using).filter(state=state), "due_us")
        of_states |= Q(state=state) & latest.condition
        is_partial |= latest.is_partial
    if not is_partial:
        return Coverage()
    return replace(newest, condition=newest.condition | of_states | Q(task_id__in=task_ids))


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
