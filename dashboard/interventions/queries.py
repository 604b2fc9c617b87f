"""Queries of the audit log. They do not depend on the observer."""

from __future__ import annotations

from collections.abc import Callable
from functools import partial
from typing import Any, Final

from django.db.models import Case, F, Q, QuerySet, TextField, Value, When
from django.utils.translation import gettext_lazy as _

from coordination.base.admin.audit_labels import ACTION_LABELS, ENTRY_POINT_LABELS, RESULT_LABELS
from coordination.base.admin.audit_log import ACTION_FIELDS, REJECTED, audited_actions
from coordination.base.admin.audit_trail import actions_mentioning
from coordination.health.object_names import name_in
from coordination.security.audit.actions import Action
from coordination.security.audit.tables import EntryStatus

from ..lists.conditions import any_of, filter_to_q, time_at
from ..lists.export import time_value
from ..lists.filters import FilterGrammar, FilterTerm, RowFilter, TimeSource
from ..lists.globs import glob_pattern
from ..lists.sorting import SortColumn
from ..lists.tables import RecordTable
from ..lists.windows import ListWindow
from .rows import InterventionRow

_RESULTS: Final = {
    "none" if status is EntryStatus.STARTED else status.value: status for status in EntryStatus
}
"""The status for each value of the filter key `result`."""
INTERVENTION_GRAMMAR: Final = FilterGrammar(
    keys=("operator", "action", "type", "result", "via", "address", "window"),
    choices={
        "type": (
            "transaction",
            "lock",
            "counter",
            "queue",
            "cache",
            "worker",
            "violation",
            "acceptor",
            "task",
            "celery_task",
            "schedule",
            "beat",
            "store",
        ),
        "result": tuple(_RESULTS),
        "via": tuple(ENTRY_POINT_LABELS),
    },
    labels={
        "result": {value: RESULT_LABELS[status] for value, status in _RESULTS.items()},
        "via": ENTRY_POINT_LABELS,
    },
    time=TimeSource(column="at"),
)
_SEARCH_COLUMNS: Final = (
    "actor",
    "action",
    "name",
    "reason",
    "final_before__filter",
    "final_before__tasks",
)


def latest_interventions(
    using: str,
    *,
    limit: int,
    period_ms: tuple[int, int] | None = None,
    kind: str = "",
    key: str = "",
) -> tuple[InterventionRow, ...]:
    """Return the latest operator actions that took or may have taken effect, newest first.

    Args:
        kind: Include only actions on this type of object, such as "queue".
        key: Include only actions on the object with this key in the observer's records.
    """
    records = (
        audited_actions(using)
        .exclude(final_status__in=(*REJECTED, EntryStatus.NOTHING_TO_DO))
        .exclude(action=Action.VIEW_PAYLOAD)
    )
    if period_ms:
        records = records.filter(at__range=[time_at(ms=each) for each in period_ms])
    if kind:
        records = records.filter(object=kind)
    if key:
        records = records.filter(name=name_in(kind, key))
        prefix = {"lock": ("store", "kind"), "counter": ("store",), "queue": ("store",)}
        for field, value in zip(prefix.get(kind, ()), key.split(" "), strict=False):
            records = records.filter(final_before__contains={field: value})
    newest = records.order_by("-at", "-number").values(*ACTION_FIELDS)[:limit]
    return tuple(map(InterventionRow.from_record, newest))


def _records(using: str, row_filter: RowFilter, now_ms: int) -> QuerySet[Any]:
    return audited_actions(using).filter(filter_to_q(row_filter, partial(_condition, using)))


def _condition(using: str, term: FilterTerm) -> Q:
    match term.key:
        case "operator":
            return any_of(Q(actor__iregex=glob_pattern(value)) for value in term.values)
        case "address":
            return any_of(Q(address__iregex=glob_pattern(value)) for value in term.values)
        case "action":
            return any_of(_action(value) for value in term.values)
        case "type":
            return Q(object__in=term.values)
        case "via":
            return Q(entry_point__in=term.values)
        case "result":
            return Q(final_status__in=[_RESULTS[value] for value in term.values])
        case _:
            return any_of(
                _contains(value) | actions_mentioning(using, value) for value in term.values
            )


def _action(value: str) -> Q:
    """Match an action by its label or the start of its name, such as `purge`."""
    return Q(action__istartswith=value) | _labelled(lambda label: label == value.casefold())


def _contains(word: str) -> Q:
    in_columns = any_of(Q(**{f"{column}__icontains": word}) for column in _SEARCH_COLUMNS)
    return in_columns | _labelled(lambda label: word.casefold() in label)


def _named_exactly(using: str, row_filter: RowFilter) -> Q:
    """Match the actions on the objects that a search names, which indexes find at any age."""
    named = Q(name__in=row_filter.texts)
    return any_of([named, *(actions_mentioning(using, text) for text in row_filter.texts)])


def _labelled(accepts: Callable[[str], bool]) -> Q:
    labels = ACTION_LABELS.items()
    return Q(action__in=[action for action, label in labels if accepts(label.casefold())])


def _action_label(now_ms: int) -> Case:
    labels = (When(action=key, then=Value(str(label))) for key, label in ACTION_LABELS.items())
    return Case(*labels, default=F("action"), output_field=TextField())


TABLE: Final = RecordTable(
    records=_records,
    to_row=InterventionRow.from_record,
    fields=ACTION_FIELDS,
    window=ListWindow(records=_records, column="at", also=_named_exactly),
    sorts=(
        SortColumn(key="time", label=_("Time"), by="at", descending=True),
        SortColumn(key="operator", label=_("Operator"), by="actor"),
        SortColumn(key="action", label=_("Action"), by=_action_label),
        SortColumn(key="object", label=_("Object"), by="name"),
    ),
    exports={
        "id": "id",
        "time": time_value("at_ms"),
        "operator": "actor",
        "action": "action",
        "type": "object",
        "name": "name",
        "key": "key",
        "reason": "reason",
        "via": "entry_point",
        "address": "address",
        "result": lambda row, _now: "none" if row.result == EntryStatus.STARTED else row.result,
        "error": "error",
        "before": "before",
        "after": "after",
    },
    suggestions={"operator": "actor", "action": "action", "address": "address"},
)
