"""Queries for the transaction list.

Unfinished transactions come first (oldest first), then finished ones (newest first).
"""

from __future__ import annotations

import operator
import re
from dataclasses import dataclass
from datetime import datetime, timedelta
from functools import reduce
from typing import Final, Self

from django.db.models import BooleanField, Case, F, Func, Q, QuerySet, TextField, Value, When
from django.db.models.functions import Cast, Now
from django.utils.translation import get_language

from coordination import conf
from coordination.exceptions import InvalidArgument, StoreUnavailable
from coordination.health.api import unfinished_commits
from coordination.transactions.core.types import Mode
from coordination.transactions.diagnostics import live_commits, stuck_transactions
from coordination.transactions.diagnostics.explanation import Explanation, TransactionProgress
from coordination.transactions.observe.records import TransactionRecord
from coordination.transactions.stores.tables import Transaction

from ..database import capped_counts, query_timeout, records_alias
from ..event_log.changes import until_changed
from ..limits import IN_DOUBT_AFTER_MS
from ..lists.conditions import (
    any_member_matches,
    any_of,
    filter_to_q,
    name_matches,
    time_at,
)
from ..lists.filters import FilterTerm, RowFilter
from ..lists.pagination import ListQueries, columns, matching_rows, seek
from ..lists.windows import ListWindow
from .rows import (
    TRANSACTION_STATES,
    TransactionDisplayRow,
    TransactionDisplayState,
)

PREPARED: Final = reduce(
    operator.or_,
    (
        Q(branches__contains=[{"vote": "yes", "actual": None, "mode": mode}])
        for mode in Mode
        if mode is not Mode.SAGA
    ),
)
"""Matches records that have a prepared branch waiting for the outcome."""
UNRECORDED_ROWS: Final = 20
UNRECORDED_AGE: Final = timedelta(seconds=5)
"""A running observer has recorded a transaction long before this age."""
_COLUMNS: Final = columns(TransactionRecord)
_UNDECIDED: Final = frozenset({TransactionDisplayState.VOTING, TransactionDisplayState.IN_DOUBT})
_CURSOR: Final = re.compile(r"^([ou])\.(\d{1,17})\.([a-z0-9_-]{1,64})$")


@dataclass(frozen=True, slots=True, kw_only=True)
class TransactionCursor:
    """A position in the transaction list: the sort key of a row."""

    unfinished: bool
    begun_us: int
    gid: str

    @classmethod
    def of(cls, row: TransactionDisplayRow) -> Self:
        """Return the cursor at `row`."""
        return cls(unfinished=row.ended_ms is None, begun_us=row.begun_us, gid=row.gid)

    @classmethod
    def parse(cls, text: str) -> Self | None:
        """Parse a cursor from a URL parameter. Return None if it is invalid."""
        match = _CURSOR.match(text)
        if match is None:
            return None
        return cls(unfinished=match[1] == "u", begun_us=int(match[2]), gid=match[3])

    def __str__(self) -> str:
        return f"{'u' if self.unfinished else 'o'}.{self.begun_us}.{self.gid}"

    @property
    def sort_values(self) -> tuple[datetime, str]:
        """The start time and the gid at the cursor."""
        return time_at(us=self.begun_us), self.gid


def get_row(gid: str) -> TransactionDisplayRow | None:
    """Return a transaction's row, or None if the observer has not recorded the transaction."""
    row = TransactionRecord.objects.using(records_alias()).filter(gid=gid).values(*_COLUMNS).first()
    return None if row is None else TransactionDisplayRow.from_record(row)


def diagnose(gid: str) -> tuple[TransactionProgress, Explanation] | None:
    """Return a transaction's current state, or None if no database that responds has it."""
    try:
        return stuck_transactions.diagnose(gid, language=get_language())
    except InvalidArgument, StoreUnavailable:
        return None


def is_unfinished_commit(gid: str) -> bool:
    """Return whether health has found a block's branch prepared, whatever its record says."""
    return any(commit.gid == gid for commit in unfinished_commits())


def unrecorded() -> list[TransactionProgress]:
    """Return unfinished transactions that the observer has not recorded, oldest first."""
    recorded = TransactionRecord.objects.filter(ended_at__isnull=True).values("gid")
    # Exactly the unfinished transactions have `next_at`, which is indexed.
    waiting = Transaction.objects.using(records_alias()).filter(
        next_at__isnull=False, created_at__lt=Now() - UNRECORDED_AGE
    )
    missing = waiting.exclude(gid__in=recorded).order_by("next_at")
    gids = list(missing.values_list("gid", flat=True)[:UNRECORDED_ROWS])
    found = stuck_transactions.read(gids) if gids else []
    found += map(live_commits.progress_of, unfinished_commits())
    return sorted(found, key=lambda progress: -progress.age_ms)[:UNRECORDED_ROWS]


def get_rows(gids: list[str]) -> dict[str, TransactionDisplayRow]:
    """Return the rows of the given transactions, by gid."""
    queryset = (
        TransactionRecord.objects.using(records_alias()).filter(gid__in=gids).values(*_COLUMNS)
    )
    return {row["gid"]: TransactionDisplayRow.from_record(row) for row in queryset}


def in_doubt_records(now_ms: int) -> QuerySet[TransactionRecord]:
    """Return the transactions that are in doubt at `now_ms`, oldest first."""
    undecided = TransactionRecord.objects.filter(ended_at__isnull=True, outcome__isnull=True)
    before = time_at(ms=now_ms - IN_DOUBT_AFTER_MS)
    return undecided.filter(PREPARED, begun_at__lt=before).order_by("begun_at")


@until_changed()
def count_by_state(now_ms: int) -> dict[str, int]:
    """Return the number of transactions in each state. Counting stops after `COUNT_MAX`."""
    records: dict[str, QuerySet[TransactionRecord]] = {
        state: TransactionRecord.objects.filter(state=state) for state in TRANSACTION_STATES
    }
    records["in_doubt"] = in_doubt_records(now_ms)
    before = time_at(ms=now_ms - IN_DOUBT_AFTER_MS)
    records["voting"] = records["voting"].exclude(PREPARED, begun_at__lt=before)
    return capped_counts(**records)


def _read_page(
    row_filter: RowFilter,
    cursor: TransactionCursor | None,
    *,
    backwards: bool,
    now_ms: int,
    limit: int,
) -> list[TransactionDisplayRow]:
    rows: list[TransactionDisplayRow] = []
    with query_timeout() as using:
        queryset = matching_records(using, row_filter, now_ms)
        coverage = WINDOW.cover(using, row_filter, now_ms)
        for unfinished in (not backwards, backwards):
            if cursor is not None and cursor.unfinished != unfinished:
                continue
            order = ("begun_at" if unfinished else "-begun_at", "gid")
            part = seek(
                queryset.filter(ended_at__isnull=unfinished), order, cursor, backwards=backwards
            )
            remaining = limit - len(rows)
            rows += matching_rows(
                coverage.restrict(part),
                TransactionDisplayRow.from_record,
                row_filter=row_filter,
                now_ms=now_ms,
                limit=remaining,
            )
            cursor = None
    return rows


def matching_records(using: str, row_filter: RowFilter, now_ms: int) -> QuerySet[TransactionRecord]:
    """Return a queryset that preselects transaction records for a filter.

    The caller must still test each row with `row_filter.matches()`.
    """
    condition = filter_to_q(row_filter, lambda term: _condition(term, now_ms))
    return TransactionRecord.objects.using(using).filter(condition)


def state_expression(now_ms: int) -> Case:
    """Return the SQL expression for a transaction's displayed state.

    An undecided transaction with a prepared branch counts as in doubt once it is older than
    `IN_DOUBT_AFTER_MS`. This differs slightly from `TransactionDisplayRow.state_at()`, which
    measures that time from the first prepare, not from the start of the transaction.
    """
    since = time_at(ms=now_ms - IN_DOUBT_AFTER_MS)
    in_doubt = PREPARED & Q(outcome__isnull=True, begun_at__lt=since)
    return Case(
        When(in_doubt, then=Value(TransactionDisplayState.IN_DOUBT.value)),
        default="state",
        output_field=TextField(),
    )


def _condition(term: FilterTerm, now_ms: int) -> Q | None:
    match term.key:
        case "state":
            return _state(term)
        case "outcome":
            stored = Q(outcome__in=[value for value in term.values if value != "none"])
            return stored | Q(outcome__isnull=True) if "none" in term.values else stored
        case "protocol" | "node":
            return Q(**{f"{term.key}__in": term.values})
        case "name":
            return name_matches(term)
        case "participant":
            return any_member_matches("branches", "participant", term)
        case "age":
            return _age(term, now_ms)
        case _:
            return _free_text(term)


def _free_text(term: FilterTerm) -> Q | None:
    """Translate a free-text filter term to a `Q`, or return None if it must be tested in memory.

    While secrets are masked, a negated term (`-text`) is tested only in memory. SQL would search
    the transactions' unmasked `reason` texts, so a viewer could guess a secret by watching which
    terms make a row disappear.
    """
    if conf.current().redact is not None and term.negated:
        return None
    return any_of(_text(value) for value in term.values)


def _state(term: FilterTerm) -> Q | None:
    """Translate a `state:` filter term to a `Q`, or return None if it must be tested in memory.

    A negated term with `voting` or `in_doubt` returns None, because both states are stored as
    `voting` and differ only by age.
    """
    if term.negated and _UNDECIDED & set(term.values):
        return None
    stored = {"voting" if value in _UNDECIDED else value for value in term.values}
    return Q(state__in=stored)


def _age(term: FilterTerm, now_ms: int) -> Q:
    age = timedelta(milliseconds=term.amount)
    begun, ended = time_at(ms=now_ms) - age, F("begun_at") + age
    if term.above:
        return Q(ended_at__isnull=True, begun_at__lt=begun) | Q(ended_at__gt=ended)
    return Q(ended_at__isnull=True, begun_at__gt=begun) | Q(ended_at__lt=ended)


def _text(value: str) -> Q:
    branches_text = Cast("branches", TextField())
    return (
        Q(gid__icontains=value)
        | Q(name__icontains=value)
        | Q(key__isnull=False, key__icontains=value)
        | Q(reason__icontains=value)
        | Q(_Contains(branches_text, Value(value)))
    )


class _Contains(Func):
    """SQL that tests whether the first text contains the second, ignoring case.

    Unlike in `LIKE`, `%` and `_` are ordinary characters.
    """

    template = "position(lower(%(expressions)s)) > 0"
    arg_joiner = ") in lower("
    output_field = BooleanField()

    def __init__(self, text: Cast, value: Value) -> None:
        super().__init__(value, text)


def _always_covered(using: str, row_filter: RowFilter) -> Q:
    # Packed records can be found only by gid, so the coordinator's table resolves the keys.
    keyed = Transaction.objects.using(using).filter(key__in=row_filter.texts)
    gids = [*row_filter.texts, *keyed.values_list("gid", flat=True)]
    needs_attention = Q(ended_at__isnull=True) | Q(heuristic__gt="")
    return needs_attention | Q(begun_at__isnull=True) | Q(gid__in=gids)


WINDOW: Final = ListWindow(
    records=matching_records, column="begun_at", indexed_keys=("state",), also=_always_covered
)
LIST: Final = ListQueries(
    read=_read_page,
    cursor_of=TransactionCursor.of,
    cursor_from=TransactionCursor.parse,
    counts=count_by_state,
)
