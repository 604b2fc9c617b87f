"""Queries for operators' manual actions, newest first."""

from __future__ import annotations

from collections.abc import Callable, Mapping
from dataclasses import dataclass
from typing import Any, Final, Self

from django.db.models import Case, F, Func, Q, QuerySet, TextField, Value, When
from django.utils.translation import gettext_lazy as _

from coordination.observing.records import Intervention
from coordination.translatable import Text

from ..format.labels import ACTIONS
from ..format.links import object_name, object_url
from ..format.timestamps import epoch_ms
from ..lists.conditions import any_of, filter_to_q
from ..lists.export import time_value
from ..lists.filters import FilterGrammar, FilterTerm, RowFilter, TimeSource
from ..lists.globs import glob_pattern
from ..lists.sorting import SortColumn
from ..lists.tables import RecordTable

INTERVENTION_GRAMMAR: Final = FilterGrammar(
    keys=("operator", "action", "type"),
    choices={"type": ("transaction", "lock", "counter", "queue", "cache", "worker")},
    time=TimeSource(column="at"),
)
_SEARCH_COLUMNS: Final = ("actor", "action", "name", "reason")


@dataclass(frozen=True, slots=True, kw_only=True)
class InterventionRow:
    """One manual action by an operator."""

    id: int
    at_ms: int
    actor: str
    action: str
    object: str
    gid: str
    """The object that the operator acted on: a transaction's gid, or another object's key."""
    reason: str

    @classmethod
    def from_record(cls, row: Mapping[str, Any]) -> Self:
        """Build the row from a record's columns."""
        return cls(
            id=row["event_id"],
            at_ms=epoch_ms(row["at"]) or 0,
            actor=row["actor"],
            action=row["action"],
            object=row["object"],
            gid=row["name"],
            reason=row["reason"],
        )

    @property
    def name(self) -> str:
        """The name of the affected object, without its store."""
        return object_name(self.object, self.gid)

    @property
    def url(self) -> str:
        """The URL of the affected object's page."""
        return object_url(self.object, self.gid)

    @property
    def action_label(self) -> Text:
        """The label of the action."""
        return ACTIONS.get(self.action, self.action)


def latest_interventions(using: str, *, limit: int) -> tuple[InterventionRow, ...]:
    """Return the most recent interventions."""
    records = Intervention.objects.using(using).order_by("-event_id").values()
    return tuple(map(InterventionRow.from_record, records[:limit]))


def _records(using: str, row_filter: RowFilter, now_ms: int) -> QuerySet[Intervention]:
    return Intervention.objects.using(using).filter(filter_to_q(row_filter, _condition))


def _condition(term: FilterTerm) -> Q:
    match term.key:
        case "operator":
            return any_of(Q(actor__iregex=glob_pattern(value)) for value in term.values)
        case "action":
            return any_of(_action(value) for value in term.values)
        case "type":
            return Q(object__in=term.values)
        case _:
            return any_of(_contains(value) for value in term.values)


def _action(value: str) -> Q:
    """Match an action by its stored name or its label. Several names can have one label."""
    wanted = ACTIONS.get(value.lower(), value).casefold()
    return Q(action__iexact=value) | _labelled(lambda label: label == wanted)


def _contains(word: str) -> Q:
    in_columns = any_of(Q(**{f"{column}__icontains": word}) for column in _SEARCH_COLUMNS)
    return in_columns | _labelled(lambda label: word.casefold() in label)


def _labelled(accepts: Callable[[str], bool]) -> Q:
    return Q(action__in=[action for action, label in ACTIONS.items() if accepts(label.casefold())])


def _action_label(now_ms: int) -> Case:
    labels = (When(action=action, then=Value(str(label))) for action, label in ACTIONS.items())
    return Case(*labels, default=F("action"), output_field=TextField())


def _key_without(prefix: str) -> Func:
    return Func(
        F("name"), Value(prefix), Value(""), function="regexp_replace", output_field=TextField()
    )


_OBJECT_NAME: Final = Case(
    When(object="lock", then=_key_without(r"^\S+ \S+ ")),
    When(object__in=("counter", "queue"), then=_key_without(r"^\S+ \{?")),
    default=F("name"),
    output_field=TextField(),
)
"""The SQL equivalent of `InterventionRow.name`, for sorting."""

TABLE: Final = RecordTable(
    records=_records,
    to_row=InterventionRow.from_record,
    sorts=(
        SortColumn(key="time", label=_("Time"), by="at", descending=True),
        SortColumn(key="operator", label=_("Operator"), by="actor"),
        SortColumn(key="action", label=_("Action"), by=_action_label),
        SortColumn(key="object", label=_("Object"), by=_OBJECT_NAME),
    ),
    exports={
        "id": "id",
        "time": time_value("at_ms"),
        "operator": "actor",
        "action": "action",
        "type": "object",
        "name": "name",
        "key": "gid",
        "reason": "reason",
    },
    suggestions={"operator": "actor", "action": "action"},
)
