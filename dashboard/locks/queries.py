"""Queries for a lock's history and for the lock list.

The list shows locks with an open violation and then those in use, by most waiters and by name.
Free locks follow by their last use, which is the only order in which packed records can be read.
"""

from __future__ import annotations

import re
from dataclasses import dataclass
from datetime import timedelta
from typing import Any, Final, Self

from django.db.models import (
    BooleanField,
    Case,
    F,
    FloatField,
    Func,
    IntegerField,
    Q,
    QuerySet,
    TextField,
    Value,
    When,
)
from django.db.models.expressions import BaseExpression
from django.db.models.functions import Collate

from coordination.base.admin.history_pages import HistoryCursor, HistoryPage, cut_page, rows_below
from coordination.locks.observe.record_lookups import IN_USE_OR_VIOLATED, has_name
from coordination.locks.observe.records import LockGrant, LockRecord, LockRefusal

from ..database import capped_counts, query_timeout, records_alias
from ..event_log.changes import until_changed
from ..limits import ENDING_MS, ENDING_SHARE, GRANT_ROWS, REFUSAL_ROWS
from ..lists.conditions import (
    any_member_matches,
    any_of,
    filter_to_q,
    name_matches,
    time_at,
)
from ..lists.filters import FilterTerm, RowFilter
from ..lists.globs import is_literal
from ..lists.pagination import ListQueries, columns, matching_rows, seek
from ..lists.windows import ListWindow
from .rows import (
    IDLE_RANK,
    LOCK_STATES,
    LockDisplayRow,
    LockGrantRow,
    LockRefusalRow,
    LockState,
)

WITH_WAITERS: Final = "queued"
"""The key under which `count_by_state()` returns the number of locks that have waiters."""
_COLUMNS: Final = columns(LockRecord)
_CURSOR: Final = re.compile(r"^([0-2])\.(\d{1,17})\.(\S{1,100} \S{1,20} .{1,200})$")
_ACTIVE_ORDER: Final = ("rank", "-waiting", "name_c", "key_c")
_IDLE_ORDER: Final = ("-changed_at", "key_c")
_IDLE: Final = Q(disputed="", holding=0, waiting=0)


@dataclass(frozen=True, slots=True, kw_only=True)
class LockCursor:
    """A position in the lock list: the sort key of a row."""

    rank: int
    position: int
    """The number of waiters or, for an idle lock, its last change in epoch microseconds."""
    key: str

    @classmethod
    def of(cls, row: LockDisplayRow) -> Self:
        """Return the cursor at `row`."""
        return cls(rank=row.sort_key[0], position=-row.sort_key[1], key=row.key)

    @classmethod
    def parse(cls, text: str) -> Self | None:
        """Parse a cursor from a URL parameter. Return None if it is invalid."""
        match = _CURSOR.match(text) if text.isprintable() else None
        return match and cls(rank=int(match[1]), position=int(match[2]), key=match[3])

    def __str__(self) -> str:
        return f"{self.rank}.{self.position}.{self.key}"

    @property
    def is_idle(self) -> bool:
        """Whether the cursor is among the locks that are neither in use nor violated."""
        return self.rank == IDLE_RANK

    @property
    def sort_values(self) -> tuple[Any, ...]:
        """The values of the columns by which the cursor's part of the list is sorted."""
        if self.is_idle:
            return time_at(us=self.position), self.key
        return self.rank, self.position, self.key.split(" ", 2)[2], self.key


@dataclass(frozen=True, slots=True, kw_only=True)
class LockHistory:
    """The recent grants and rejected operations of a lock, newest first."""

    grants: HistoryPage[LockGrantRow]
    refusals: HistoryPage[LockRefusalRow]

    def to_json(self) -> dict[str, Any]:
        """Return this object as JSON-serializable data."""
        return {
            "grants": [each.to_json() for each in self.grants.rows],
            "older_grants": self.grants.older,
            "refusals": [each.to_json() for each in self.refusals.rows],
            "older_refusals": self.refusals.older,
        }


def get_row(key: str) -> LockDisplayRow | None:
    """Return a lock's row, or None if the observer has not recorded the lock."""
    return get_rows([key]).get(key)


def get_rows(keys: list[str]) -> dict[str, LockDisplayRow]:
    """Return the rows of the given locks, by key."""
    if not keys:
        return {}
    queryset = LockRecord.objects.using(records_alias()).filter(key__in=keys).values(*_COLUMNS)
    return {row["key"]: LockDisplayRow.from_record(row) for row in queryset}


def history(key: str) -> LockHistory:
    """Return a lock's recent grants, and the recently rejected operations of former holders."""
    return LockHistory(grants=grants(key), refusals=refusals(key))


def grants(key: str, cursor: HistoryCursor | None = None) -> HistoryPage[LockGrantRow]:
    """Return a page of a lock's grants."""
    records = LockGrant.objects.using(records_alias()).filter(key=key)
    rows = list(rows_below(records, cursor, time="granted_at", number="token")[: GRANT_ROWS + 1])
    page = cut_page(rows, GRANT_ROWS, lambda row: HistoryCursor.at(row.granted_at, row.token))
    return page.converted(LockGrantRow.from_record)


def refusals(key: str, cursor: HistoryCursor | None = None) -> HistoryPage[LockRefusalRow]:
    """Return a page of the rejected operations of a lock's former holders."""
    records = LockRefusal.objects.using(records_alias()).filter(key=key)
    rows = list(rows_below(records, cursor, time="at", number="id")[: REFUSAL_ROWS + 1])
    page = cut_page(rows, REFUSAL_ROWS, lambda row: HistoryCursor.at(row.at, row.id))
    return page.converted(LockRefusalRow.from_record)


@until_changed("locks")
def count_by_state(now_ms: int) -> dict[str, int]:
    """Count the locks in each state and those that have waiters, to just above `COUNT_MAX`."""
    records = LockRecord.objects.alias(shown=state_expression(now_ms))
    parts = {state: records.filter(_in_state(state)) for state in LOCK_STATES}
    parts[WITH_WAITERS] = records.filter(waiting__gt=0)
    return capped_counts(**parts)


def _read_page(
    row_filter: RowFilter, cursor: LockCursor | None, *, backwards: bool, now_ms: int, limit: int
) -> list[LockDisplayRow]:
    rows: list[LockDisplayRow] = []
    with query_timeout() as using:
        records = matching_records(using, row_filter, now_ms)
        coverage = WINDOW.cover(using, row_filter, now_ms)
        for is_idle in (backwards, not backwards):
            if cursor is not None and cursor.is_idle != is_idle:
                continue
            part = records.filter(_IDLE if is_idle else IN_USE_OR_VIOLATED)
            order = _IDLE_ORDER if is_idle else _ACTIVE_ORDER
            # A lock that is released between the two queries must not be listed twice.
            part = part.exclude(key__in=[row.key for row in rows])
            rows += matching_rows(
                coverage.restrict(seek(part, order, cursor, backwards=backwards)),
                LockDisplayRow.from_record,
                row_filter=row_filter,
                now_ms=now_ms,
                limit=limit - len(rows),
            )
            cursor = None
    return rows


def matching_records(using: str, row_filter: RowFilter, now_ms: int) -> QuerySet[LockRecord]:
    """Return a queryset that preselects lock records, annotated with the sort columns.

    The caller must still test each row with `row_filter.matches()`.

    Names are sorted bytewise, as in Python and JavaScript.
    """
    queryset = LockRecord.objects.using(using).annotate(
        rank=Case(When(disputed="", then=Value(1)), default=Value(0), output_field=IntegerField()),
        name_c=Collate("name", "C"),
        key_c=Collate("key", "C"),
    )
    condition = filter_to_q(row_filter, lambda term: _condition(term, using))
    matching: QuerySet[LockRecord] = queryset.alias(shown=state_expression(now_ms))
    return matching.filter(condition)


def _in_state(state: str) -> Q:
    """Match a state by indexed columns. Only locks with a holder need the alias `shown`."""
    with_holder = Q(holding__gt=0, shown=state)
    without_holder = Q(disputed="", gap=False, holding=0)
    match state:
        case LockState.DISPUTED:
            return Q(disputed__gt="")
        case LockState.UNKNOWN:
            return Q(disputed="", gap=True)
        case LockState.RAN_OUT:
            return with_holder | (without_holder & Q(last_end="expired"))
        case LockState.FREE:
            return with_holder | (without_holder & ~Q(last_end="expired"))
        case _:
            return with_holder


def _condition(term: FilterTerm, using: str) -> Q:
    match term.key:
        case "state":
            return any_of(map(_in_state, term.values))
        case "name" if all(map(is_literal, term.values)):
            return has_name(term.values, using)
        case "store" | "kind":
            return Q(**{f"{term.key}__in": term.values})
        case "name":
            return name_matches(term)
        case "owner":
            return any_member_matches("holders", "owner", term)
        case "queue":
            return Q(**{f"waiting__{'gt' if term.above else 'lt'}": term.amount})
        case _:
            return any_of(_text(value) for value in term.values)


def _text(value: str) -> Q:
    text = Value(value)
    return (
        Q(key__icontains=value)
        | Q(_ClaimContains(F("holders"), text))
        | Q(_ClaimContains(F("waiters"), text))
    )


class _ClaimContains(Func):
    """A case-insensitive SQL search for a text in a lock's JSON list of holders or waiters.

    It is true if the `owner` or `context` of any entry contains the text.
    """

    template = "EXISTS (SELECT 1 FROM jsonb_array_elements(%(expressions)s)"
    template += " IN lower(concat(c.item->>'owner', ' ', c.item->>'context'))) > 0)"
    arg_joiner = ") AS c(item) WHERE position(lower("
    output_field = BooleanField()


class _LeaseMs(Func):
    """SQL for the lease length, in milliseconds, of the lock holder whose lease expires last.

    The result is NULL if that length is unknown.
    """

    template = (
        "(SELECT max(extract(epoch FROM (c.item->>'until')::timestamptz - coalesce("
        "nullif(c.item->>'renewed_at', ''), c.item->>'since')::timestamptz) * 1000)"
        " FROM jsonb_array_elements(%(expressions)s) AS c(item)"
        " WHERE (c.item->>'until')::timestamptz = until)"
    )
    output_field = FloatField()


def state_expression(now_ms: int) -> BaseExpression:
    """Return the SQL equivalent of `LockDisplayRow.state_at()`."""
    now = time_at(ms=now_ms)
    left_ms = _MsUntil(F("until"), Value(now))
    ending = Q(until__lt=now + timedelta(milliseconds=ENDING_MS)) & Q(
        _LessThan(left_ms, _ExpiringThresholdMs(F("holders")))
    )
    return Case(
        When(~Q(disputed=""), then=Value(LockState.DISPUTED.value)),
        When(gap=True, then=Value(LockState.UNKNOWN.value)),
        When(
            Q(holding=0) | Q(until__isnull=True),
            then=Case(
                When(last_end="expired", then=Value(LockState.RAN_OUT.value)),
                default=Value(LockState.FREE.value),
            ),
        ),
        When(until__lte=now, then=Value(LockState.RAN_OUT.value)),
        When(
            Q(holders__contains=[{"state": "handed"}]) & ~Q(holders__contains=[{"state": "held"}]),
            then=Value(LockState.HANDED.value),
        ),
        When(ending, then=Value(LockState.ENDING.value)),
        default=Value(LockState.HELD.value),
        output_field=TextField(),
    )


class _MsUntil(Func):
    """SQL for the first timestamp minus the second, in milliseconds."""

    template = "(extract(epoch FROM %(expressions)s) * 1000)"
    arg_joiner = " - "
    output_field = FloatField()


class _ExpiringThresholdMs(_LeaseMs):
    """SQL for the remaining lease time, in milliseconds, below which a lock shows as expiring."""

    template = f"least({ENDING_MS}, {_LeaseMs.template} * {ENDING_SHARE})"


class _LessThan(Func):
    """SQL that tests whether the first expression is less than the second."""

    template = "(%(expressions)s)"
    arg_joiner = " < "
    output_field = BooleanField()


WINDOW: Final = ListWindow(
    records=matching_records,
    column="changed_at",
    indexed_keys=("state", "name", "queue"),
    also=lambda using, row_filter: IN_USE_OR_VIOLATED | has_name(row_filter.texts, using),
)
LIST: Final = ListQueries(
    read=_read_page, cursor_of=LockCursor.of, cursor_from=LockCursor.parse, counts=count_by_state
)
