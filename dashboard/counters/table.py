"""The sort columns, export columns and filter suggestions of the counter list."""

from __future__ import annotations

from typing import Final

from django.db.models import BigIntegerField, F, Func, Value
from django.utils.translation import gettext_lazy as _

from ..lists.export import time_value
from ..lists.sorting import SortColumn
from ..lists.tables import RecordTable
from .queries import WINDOW, matching_records, state_expression, with_total_writes
from .rows import RATE_MS, CounterDisplayRow


class _ChangesSince(Func):
    """SQL for the number of changes to a counter since a time in epoch seconds.

    A counter's record has a JSON array of `[interval start, change count]` pairs. The SQL sums the
    counts of the intervals that start at or after the given time.
    """

    template = (
        "(SELECT coalesce(sum((b.item->>1)::bigint), 0)::bigint"
        " FROM jsonb_array_elements(%(expressions)s)"
    )
    arg_joiner = ") AS b(item) WHERE (b.item->>0)::bigint >= "
    output_field = BigIntegerField()


def _recent_changes(now_ms: int) -> _ChangesSince:
    return _ChangesSince(F("rates"), Value((now_ms - RATE_MS) // 1_000))


TABLE: Final = RecordTable(
    records=matching_records,
    to_row=CounterDisplayRow.from_record,
    complete=lambda rows, _now_ms: with_total_writes(rows),
    window=WINDOW,
    sorts=(
        SortColumn(key="name", label=_("Name"), by="name"),
        SortColumn(key="state", label=_("State"), by=state_expression),
        SortColumn(key="value", label=_("Value"), by="value", descending=True, css="r"),
        SortColumn(key="changed", label=_("Last change"), by="changed_at", descending=True),
        SortColumn(key="rate", label=_("Per second"), by=_recent_changes, descending=True, css="r"),
        SortColumn(key="store", label=_("Store"), by="store"),
    ),
    exports={
        "name": "name",
        "store": "store",
        "state": lambda row, now: row.state_at(now).value,
        "value": "value",
        "minimum": "minimum",
        "maximum": "maximum",
        "shards": "shards",
        "writes": "writes",
        "changed_at": time_value("changed_ms"),
        "violation": "disputed",
    },
    suggestions={"name": "name", "store": "store"},
)
