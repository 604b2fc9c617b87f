"""Queries for the counter list (open violations first, then by name) and a counter's history."""

from __future__ import annotations

import json
from collections.abc import Sequence
from dataclasses import dataclass, replace
from operator import itemgetter
from typing import Any, Final

from django.db import connections
from django.db.models import (
    BooleanField,
    Case,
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

from coordination.base.admin.history_pages import HistoryCursor, HistoryPage, cut_page
from coordination.counters.observe.record_lookups import STORED_STATE, total_writes
from coordination.counters.observe.records import CounterRecord

from ..database import capped_counts, query_timeout, records_alias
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
from ..lists.windows import ListWindow
from .rows import (
    COUNTER_STATES,
    CounterChangeRow,
    CounterDisplayRow,
    CounterState,
    ShardRow,
)

_COLUMNS: Final = columns(CounterRecord)
_UNOBSERVED: Final = 10**16
"""The feed position of an event that the observer has not read yet, which is above all others."""
# The last ORDER BY leaves out `seq`, so that only the batches which fill the page are decoded.
_CHANGES: Final = f"""
WITH shards AS (SELECT key FROM concord_counter_record WHERE counter = %(counter)s)
SELECT place, id, seq, kind, version, at, node, actor, data::text FROM (
    SELECT e.* FROM shards, LATERAL (
        SELECT coalesce(seq, {_UNOBSERVED}) AS place, id, seq, kind, version, at, node, actor, data
        FROM concord_event_row
        WHERE object = 'counter' AND name = shards.key
            AND (coalesce(seq, {_UNOBSERVED}), id) < (%(place)s, %(id)s)
        ORDER BY version DESC LIMIT %(limit)s) e
    UNION ALL (
        SELECT e.* FROM (
            SELECT last_seq FROM concord_event_batch
            WHERE object = 'counter' AND names && ARRAY(SELECT key FROM shards)
                AND first_seq < %(place)s
            ORDER BY last_seq DESC LIMIT %(limit)s + 1
        ) b, LATERAL (
            SELECT seq AS place, id, seq, kind, version, at, node, actor, data
            FROM concord_batched_event
            WHERE object = 'counter' AND last_seq = b.last_seq AND seq < %(place)s
                AND name = ANY(ARRAY(SELECT key FROM shards))
            ORDER BY seq DESC LIMIT %(limit)s
        ) e ORDER BY b.last_seq DESC LIMIT %(limit)s)
) events ORDER BY place DESC, id DESC LIMIT %(limit)s
"""  # noqa: S608
_CHANGE_COLUMNS: Final = ("place", "id", "seq", "kind", "version", "at", "node", "actor", "data")


@dataclass(frozen=True, slots=True, kw_only=True)
class CounterHistory:
    """The recent changes and the shards that a counter's page shows."""

    changes: HistoryPage[CounterChangeRow]
    cells: tuple[ShardRow, ...]

    def to_json(self) -> dict[str, Any]:
        """Return this object as JSON-serializable data."""
        return {
            "changes": [each.to_json() for each in self.changes.rows],
            "older_changes": self.changes.older,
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
    rows = with_total_writes([CounterDisplayRow.from_record(row) for row in queryset])
    return {row.key: row for row in rows}


def history(key: str) -> CounterHistory:
    """Return a counter's recent changes and its shards."""
    return CounterHistory(changes=changes(key), cells=shards(key))


def changes(key: str, cursor: HistoryCursor | None = None) -> HistoryPage[CounterChangeRow]:
    """Return a page of a counter's changes. May raise QueryTimeoutError.

    Pages follow the feed's order, which is the only one that all shards and all batches share.
    """
    start = cursor or HistoryCursor(_UNOBSERVED + 1, "0")
    params: dict[str, Any] = {
        "counter": key,
        "place": start.position,
        "id": start.number,
        "limit": CHANGE_ROWS + 1,
    }
    with query_timeout() as using, connections[using].cursor() as query:
        query.execute(_CHANGES, params)
        rows = [dict(zip(_CHANGE_COLUMNS, row, strict=True)) for row in query.fetchall()]
    page = cut_page(rows, CHANGE_ROWS, lambda row: HistoryCursor(row["place"], str(row["id"])))
    by_time = sorted(page.rows, key=itemgetter("at", "version"), reverse=True)
    parsed = (
        CounterChangeRow.from_record(row | {"data": json.loads(row["data"])}) for row in by_time
    )
    return HistoryPage(tuple(change for change in parsed if change is not None), page.older)


def with_total_writes(rows: Sequence[CounterDisplayRow]) -> list[CounterDisplayRow]:
    """Return the rows with the writes of all shards. A record has only those of its own."""
    sharded = [row.key for row in rows if row.rows > 1]
    if not sharded:
        return list(rows)
    records = CounterRecord.objects.using(records_alias()).filter(key__in=sharded)
    totals = dict(records.values_list("key", total_writes()))
    return [replace(row, writes=totals.get(row.key, row.writes)) for row in rows]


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
    """Count the counters in each state, to just above `COUNT_MAX`."""
    parts = {
        state.value: _state_part(records_alias(), state, None, backwards=False, now_ms=now_ms)
        for state in CounterState
    }
    return capped_counts(**parts)


@dataclass(frozen=True, slots=True)
class _NameCursor:
    sort_values: tuple[str, str]


def _state_part(
    using: str, state: CounterState, cursor: RankCursor | None, *, backwards: bool, now_ms: int
) -> QuerySet[Any]:
    """Return the counters in one state that lie beyond the cursor, nearest first."""
    part = matching_records(using, RowFilter(), now_ms).filter(_in_state(state, now_ms))
    if state is CounterState.COUNTING:  # found through the index of times, and then sorted
        return seek(part, RANK_ORDER, cursor, backwards=backwards)
    by_name = None
    if cursor is not None and cursor.rank == state.rank:
        by_name = _NameCursor(cursor.sort_values[1:])
    elif cursor is not None and (state.rank < cursor.rank) != backwards:
        return part.none()
    return seek(part, tuple(BYTEWISE_NAMES), by_name, backwards=backwards)


def _selected_states(row_filter: RowFilter) -> list[CounterState] | None:
    """Return the states that a filter selects, or None if it tests anything else."""
    terms = row_filter.conditions
    if any(term.key != "state" or term.negated for term in terms):
        return None
    return [state for state in CounterState if all(state in term.values for term in terms)]


def _read_page(
    row_filter: RowFilter, cursor: RankCursor | None, *, backwards: bool, now_ms: int, limit: int
) -> list[CounterDisplayRow]:
    with query_timeout() as using:
        if states := _selected_states(row_filter):
            parts = [
                _state_part(using, state, cursor, backwards=backwards, now_ms=now_ms)
                for state in states
            ]
            return with_total_writes(_merge(parts, backwards=backwards, limit=limit))
        queryset = seek(
            matching_records(using, row_filter, now_ms), RANK_ORDER, cursor, backwards=backwards
        )
        rows = matching_rows(
            WINDOW.cover(using, row_filter, now_ms).restrict(queryset),
            CounterDisplayRow.from_record,
            row_filter=row_filter,
            now_ms=now_ms,
            limit=limit,
        )
        return with_total_writes(rows)


def _merge(parts: list[QuerySet[Any]], *, backwards: bool, limit: int) -> list[CounterDisplayRow]:
    """Read the first rows of all parts in one statement, in which no counter changes its state."""
    first, *others = (part.values(*_COLUMNS)[:limit] for part in parts)
    records = first.union(*others, all=True) if others else first
    rows = map(CounterDisplayRow.from_record, records)
    return sorted(rows, key=lambda row: row.sort_key, reverse=backwards)[:limit]


def matching_records(using: str, row_filter: RowFilter, now_ms: int) -> QuerySet[CounterRecord]:
    """Return a queryset that preselects counter records, annotated with the sort columns.

    The caller must still test each row with `row_filter.matches()`.
    """
    counters = CounterRecord.objects.using(using).filter(shard=0).alias(stored_state=STORED_STATE)
    rank = Case(
        When(stored_state="disputed", then=CounterState.DISPUTED.rank),
        When(stored_state="deleted", then=CounterState.DELETED.rank),
        default=CounterState.STILL.rank,
        output_field=IntegerField(),
    )
    condition = filter_to_q(row_filter, lambda term: _condition(term, now_ms))
    return counters.alias(rank=rank, **BYTEWISE_NAMES).filter(condition)


def _in_state(state: str, now_ms: int) -> Q:
    is_recent = Q(changed_at__gt=time_at(ms=now_ms - COUNTING_MS), last__isnull=False)
    match state:
        case CounterState.COUNTING:
            return Q(stored_state="normal") & is_recent
        case CounterState.STILL:
            return Q(stored_state="normal") & ~is_recent
        case _:
            return Q(stored_state=str(state))


def _condition(term: FilterTerm, now_ms: int) -> Q:
    match term.key:
        case "state":
            return any_of(_in_state(state, now_ms) for state in term.values)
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
    cases = (When(_in_state(state, now_ms), then=Value(state)) for state in COUNTER_STATES)
    return Case(*cases, output_field=TextField())


WINDOW: Final = ListWindow(
    records=matching_records,
    column="changed_at",
    indexed_keys=("state", "name"),
    is_ordered_by_time=False,
    also=lambda _using, row_filter: Q(disputed__gt="") | Q(name__in=row_filter.texts),
)
LIST: Final = ListQueries(
    read=_read_page, cursor_of=RankCursor.of, cursor_from=RankCursor.parse, counts=count_by_state
)
