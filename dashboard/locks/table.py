"""The sort columns, export columns and filter suggestions of the lock list."""

from __future__ import annotations

from typing import Final

from django.db.models import Case, TextField, Value
from django.db.models.functions import NullIf
from django.utils.translation import gettext_lazy as _

from coordination.locks.observe.record_lookups import held_duration

from ..lists.conditions import time_at
from ..lists.export import time_value
from ..lists.sorting import SortColumn
from ..lists.tables import RecordTable
from .queries import WINDOW, matching_records, state_expression
from .rows import LockDisplayRow

_HOLDER: Final = NullIf("owner", Value(""), output_field=TextField())


def _held(now_ms: int) -> Case:
    return held_duration(Value(time_at(ms=now_ms)))


def _holders(row: LockDisplayRow) -> list[str]:
    return [holder.owner for holder in row.holders]


TABLE: Final = RecordTable(
    records=matching_records,
    to_row=LockDisplayRow.from_record,
    window=WINDOW,
    sorts=(
        SortColumn(key="name", label=_("Name"), by="name"),
        SortColumn(key="state", label=_("State"), by=state_expression),
        SortColumn(key="holder", label=_("Holder"), by=_HOLDER),
        SortColumn(key="held", label=_("Held for"), by=_held, descending=True, css="r"),
        SortColumn(key="lease", label=_("Lease"), by="until"),
        SortColumn(key="waiters", label=_("Waiters"), by="waiting", descending=True, css="cut"),
        SortColumn(key="p95", label=_("Hold p95"), by="hold_ms_p95", descending=True, css="r"),
        SortColumn(key="token", label=_("Token"), by="token", descending=True),
        SortColumn(key="store", label=_("Store"), by="store"),
    ),
    exports={
        "name": "name",
        "kind": "kind",
        "store": "store",
        "state": lambda row, now: row.state_at(now).value,
        "holders": lambda row, now: _holders(row),
        "token": lambda row, now: str(row.token),  # JavaScript would round a number
        "lease_until": time_value("until_ms"),
        "waiting": "waiting",
        "hold_ms_p95": "hold_ms_p95",
        "changed_at": time_value("changed_ms"),
        "violation": "disputed",
    },
    suggestions={"name": "name", "store": "store", "owner": "owner"},
)
