"""Queries for the counter list (open violations first, then by name) and a counter's history."""

from __future__ import annotations

import json
from dataclasses import dataclass
from datetime import timedelta
from typing import Any, Final

from django.db import connections
from django.db.models import (
    BooleanField,
    Case,
    Count,
    F,
    Func,
    IntegerField,
    Q,
    QuerySet,
    TextField,
    Value,
    When,
)
from django.db.models.expressions import BaseExpression
from django.db.models.fields.json import KT
from django.db.models.functions import Concat

from coordination.counters.observe.records import CounterRecord

from ..database import query_timeout, records_alias
from ..event_log.changes import until_changed
from ..limits import CHANGE_ROWS, COUNTING_MS
from ..lists.conditions import any_of, filter_to_q, name_matches, time_at
from ..lists.filters import FilterTerm, RowFilter
from ..lists.pagination import (
    BYTEWISE_NAMES,
    RANK_ORDER,
    ListQueries,
    RankCursor,
    columns,
    matching_rows,
    seek,
)
from .rows import (
    COUNTER_STATES,
    CounterChangeRow,
    CounterDisplayRow,
    CounterState,
    ShardRow,
)

_COLUMNS: Final = columns(CounterRecord)
_CHANGES: Final = """
SELECT e.seq, e.kind, e.version, e.at, e.node, e.actor, e.data::text
FROM concord_recent_counter_events(
    ARRAY(SELECT key FROM concord_counter_record WHERE counter = %s), %s) e
ORDER BY e.at DESC, e.version DESC LIMIT %s
"""
_CHANGE_COLUMNS: Final = ("seq", "kind", "version", "at", "node", "actor", "data")


@dataclass(frozen=True, slots=True, kw_only=True)
class CounterHistory:
    """The recent changes and the shards that a counter's page shows."""

    changes: tuple[CounterChangeRow, ...]
    cells: tuple[ShardRow, ...]

    def to_json(self) -> dict[str, Any]:
        """Return this object as JSON-serializable data."""
        return {
            "changes": [each.to_json() for each in self.changes],
            "cells": [each.to_json() for each in self.cells],
        }


def get_row(key: str) -> CounterDisplayRow | None:
    """Return a counter's row, or None if the observer has not recorded the counter."""
    return get_rows([key]).get(key)


def get_rows(keys: list[str]) -> dict[str, CounterDisplayRow]:
    """Return the rows of the given counters, by key."""
    if not keys:
        return {}
    queryset = CounterRecord.objects.using(records_alias()).filter(key__in=keys).values(*_COLUMNS)
    return {row["key"]: CounterDisplayRow.from_record(row) for row in queryset}


def history(key: str) -> CounterHistory:
    """Return a counter's recent changes and its shards."""
    return CounterHistory(changes=recent_changes(key), cells=shards(key))


def recent_changes(key: str) -> tuple[CounterChangeRow, ...]:
    """Return a counter's recent changes, newest first."""
    with connections[records_alias()].cursor() as cursor:
        cursor.execute(_CHANGES, (key, CHANGE_ROWS, CHANGE_ROWS))
        rows = [dict(zip(_CHANGE_COLUMNS, row, strict=True)) for row in cursor.fetchall()]
    parsed = (CounterChangeRow.from_record(row | {"data": json.loads(row["data"])}) for row in rows)
    return tuple(change for change in parsed if change is not None)


def shards(key: str) -> tuple[ShardRow, ...]:
    """Return the shards of a counter, or an empty tuple if it has only one."""
    records = CounterRecord.objects.using(records_alias()).filter(counter=key).order_by("shard")
    rows = tuple(
        ShardRow(shard=row.shard, value=_own_value(row), writes=row.writes) for row in records
    )
    return rows if len(rows) > 1 else ()


def _own_value(row: CounterRecord) -> int:
    own: Any = row.cell.get("value")
    return int(row.initial if own is None and not row.shard else own or 0)


@until_changed("counters")
def count_by_state(now_ms: int) -> dict[str, int]:
    """Return the number of counters in each state."""
    with query_timeout() as using:
        records = CounterRecord.objects.using(using).filter(shard=0)
        states = records.annotate(shown=state_expression(now_ms)).order_by().values_list("shown")
        return dict.fromkeys(COUNTER_STATES, 0) | dict(states.annotate(Count("key")))


def _read_page(
    row_filter: RowFilter, cursor: RankCursor | None, *, backwards: bool, now_ms: int, limit: int
) -> list[CounterDisplayRow]:
    with query_timeout() as using:
        queryset = seek(
            matching_records(using, row_filter, now_ms), RANK_ORDER, cursor, backwards=backwards
        )
        return matching_rows(
            queryset,
            CounterDisplayRow.from_record,
            row_filter=row_filter,
            now_ms=now_ms,
            limit=limit,
        )


def matching_records(using: str, row_filter: RowFilter, now_ms: int) -> QuerySet[CounterRecord]:
    """Return a queryset that preselects counter records, annotated with the sort columns.

    The caller must still test each row with `row_filter.matches()`.
    """
    queryset = CounterRecord.objects.using(using).filter(shard=0)
    queryset = queryset.annotate(
        rank=Case(When(disputed="", then=Value(1)), default=Value(0), output_field=IntegerField()),
        **BYTEWISE_NAMES,
    )
    if any(term.key == "state" for term in row_filter.terms):
        queryset = queryset.annotate(shown=state_expression(now_ms))
    return queryset.filter(filter_to_q(row_filter, _condition))


def _condition(term: FilterTerm) -> Q:
    match term.key:
        case "state":
            return Q(shown__in=term.values)
        case "store":
            return Q(store__in=term.values)
        case "name":
            return name_matches(term)
        case "value":
            return Q(**{f"value__{'gt' if term.above else 'lt'}": term.amount})
        case _:
            return any_of(Q(_TextContains(Value(value), _search_text())) for value in term.values)


def _search_text() -> Concat:
    """Return the SQL equivalent of `CounterDisplayRow.search_text`."""
    space = Value(" ")
    return Concat(
        "key", space, KT("last__op_id"), space, KT("last__actor"), output_field=TextField()
    )


class _TextContains(Func):
    """SQL that tests whether the second text contains the first, ignoring case."""

    template = "(position(lower(%(expressions)s)) > 0)"
    arg_joiner = ") IN lower("
    output_field = BooleanField()


def state_expression(now_ms: int) -> BaseExpression:
    """Return the SQL equivalent of `CounterDisplayRow.state_at()`."""
    counting_since = time_at(ms=now_ms) - timedelta(milliseconds=COUNTING_MS)
    return Case(
        When(~Q(disputed=""), then=Value(CounterState.DISPUTED.value)),
        When(gap=True, then=Value(CounterState.UNKNOWN.value)),
        When(
            Q(value=F("minimum")) | Q(value=F("maximum")),
            then=Value(CounterState.AT_BOUND.value),
        ),
        When(
            Q(changed_at__gt=counting_since) & Q(last__isnull=False),
            then=Value(CounterState.COUNTING.value),
        ),
        default=Value(CounterState.STILL.value),
        output_field=TextField(),
    )


LIST: Final = ListQueries(
    read=_read_page, cursor_of=RankCursor.of, cursor_from=RankCursor.parse, counts=count_by_state
)
