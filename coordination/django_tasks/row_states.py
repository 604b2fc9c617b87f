"""Expresses the tables of `core.transitions` as the ORM's conditions and assignments."""

from collections.abc import Set
from datetime import datetime
from functools import cache
from typing import Any, Final

from django.db import connections
from django.db.models import DateTimeField, Func, Q

from coordination.django_tasks.core.transitions import (
    DEFINITIONS,
    TRANSITIONS,
    TaskEvent,
    TaskFacts,
    TaskState,
    state_from,
)
from coordination.django_tasks.errors import TaskDiscarded, path_of
from coordination.django_tasks.tables import TaskRow, shared_now

OPEN_STATUSES: Final = ("READY", "RUNNING")

_OUTAGE_END: Final = """CASE
    WHEN pg_is_in_recovery() OR current_setting('default_transaction_read_only')::boolean
        THEN 'infinity'
    WHEN pg_postmaster_start_time() > now() - interval '10 s' THEN pg_postmaster_start_time()
    ELSE '-infinity' END"""
"""The worker of an attempt that began before this time has had no chance to send a heartbeat."""


def state_of(row: TaskRow, *, is_silent: bool | None = None) -> TaskState:
    """Return a row's state. Without `is_silent`, the database judges a running task's heartbeat."""
    if is_silent is None:
        is_silent = row.status == "RUNNING" and _has_missed_heartbeats(row)
    last_error = row.errors[-1]["exception_class_path"] if row.errors else ""
    facts = TaskFacts(
        status=row.status,
        has_receipt=bool(row.receipt),
        is_silent=is_silent,
        is_last=row.is_last,
        is_cancelled=row.is_cancelled,
        is_discarded=last_error == path_of(TaskDiscarded),
    )
    return state_from(facts)


def in_any(states: Set[TaskState], *, using: str) -> Q:
    """Return the condition for rows in these states.

    It cannot tell DISCARDED from CANCELLED, which `state_of` does.
    """
    wanted = [facts for state, facts in DEFINITIONS.items() if state in states]
    shared = {facts.status for state, facts in DEFINITIONS.items() if state not in states}
    conditions = [_condition(facts, using) for facts in wanted if facts.status in shared]
    whole_statuses = sorted({facts.status for facts in wanted} - shared)
    if whole_statuses:
        conditions.append(Q(status__in=whole_statuses))
    return Q(*conditions, _connector=Q.OR)


def allowing(event: TaskEvent, *, using: str) -> Q:
    """Return the condition for the rows to which `event` applies."""
    return in_any(TRANSITIONS[event].sources, using=using)


def columns_after(event: TaskEvent, at: datetime) -> dict[str, Any]:
    """Return the values that put a row into the state to which `event` leads."""
    columns = _fixed_columns(event)
    return {**columns, "finished_at": None if columns["status"] in OPEN_STATUSES else at}


@cache
def _fixed_columns(event: TaskEvent) -> dict[str, Any]:
    target = DEFINITIONS[TRANSITIONS[event].target]
    columns: dict[str, Any] = {"status": target.status, "is_cancelled": bool(target.is_cancelled)}
    if target.has_receipt is False:
        columns |= {"receipt": "", "is_last": False, "heard_until": None}
    return columns


def _condition(facts: TaskFacts, using: str) -> Q:
    condition = Q(status=facts.status)
    if facts.has_receipt is not None:
        condition &= ~Q(receipt="") if facts.has_receipt else Q(receipt="")
    if facts.is_silent is not None:
        condition &= _is_silent(using) if facts.is_silent else ~_is_silent(using)
    if facts.is_last is not None:
        condition &= Q(is_last=facts.is_last)
    if facts.is_cancelled is not None:
        condition &= Q(is_cancelled=facts.is_cancelled)
    return condition


def _is_silent(using: str) -> Q:
    has_expired = Q(heard_until__lt=shared_now(using))
    if connections[using].vendor != "postgresql":
        return has_expired
    outage_end = Func(template=_OUTAGE_END, output_field=DateTimeField())
    return has_expired & (Q(last_attempted_at__gte=outage_end) | Q(last_attempted_at=None))


def _has_missed_heartbeats(row: TaskRow) -> bool:
    rows = TaskRow.objects.using(row._state.db)
    return rows.filter(_is_silent(rows.db), pk=row.pk, status=row.status).exists()
