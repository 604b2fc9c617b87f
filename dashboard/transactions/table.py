"""The sort columns, export columns and filter suggestions of the transaction list."""

from __future__ import annotations

from typing import Final

from django.db.models import DurationField, ExpressionWrapper, F, Value
from django.db.models.expressions import BaseExpression
from django.db.models.functions import Coalesce
from django.utils.translation import gettext_lazy as _

from ..lists.conditions import time_at
from ..lists.export import time_value
from ..lists.filters import FilterTerm
from ..lists.sorting import SortColumn
from ..lists.tables import RecordTable
from .queries import WINDOW, matching_records, state_expression
from .rows import TransactionDisplayRow


def _duration(now_ms: int) -> BaseExpression:
    end = Coalesce("ended_at", Value(time_at(ms=now_ms)))
    return ExpressionWrapper(end - F("begun_at"), output_field=DurationField())


def _participants(row: TransactionDisplayRow) -> list[str]:
    return [branch.participant for branch in row.branches]


def _enlisted_participants(row: TransactionDisplayRow) -> list[str]:
    return [branch.participant for branch in row.branches if not branch.is_of_block]


def _is_preselection(term: FilterTerm) -> bool:
    # Both undecided states are stored as `voting`.
    is_undecided = term.key == "state" and not {"voting", "in_doubt"}.isdisjoint(term.values)
    return term.is_search or is_undecided


TABLE: Final = RecordTable(
    records=matching_records,
    to_row=TransactionDisplayRow.from_record,
    window=WINDOW,
    is_preselection=_is_preselection,
    sorts=(
        SortColumn(key="name", label=_("Name"), by="name"),
        SortColumn(key="state", label=_("State"), by=state_expression),
        SortColumn(key="duration", label=_("Duration"), by=_duration, descending=True, css="r"),
        SortColumn(key="outcome", label=_("Outcome"), by="outcome"),
        SortColumn(key="started", label=_("Started"), by="begun_at", descending=True),
    ),
    exports={
        "gid": "gid",
        "name": "name",
        "state": lambda row, now: row.state_at(now).value,
        "outcome": "outcome",
        "reason": "reason",
        "heuristic": "heuristic",
        "protocol": "protocol",
        "node": "node",
        "key": "key",
        "participants": lambda row, now: _participants(row),
        "summary": "waits_for",
        "started_at": time_value("begun_ms"),
        "decided_at": time_value("decided_ms"),
        "ended_at": time_value("ended_ms"),
        "duration_ms": lambda row, now: row.age_ms(now),
        "is_end_a_bound": "is_end_a_bound",
    },
    suggestions={
        "name": "name",
        "protocol": "protocol",
        "node": "node",
        "participant": _enlisted_participants,
    },
)
