"""Reads a limited number of recent rows of each state, for the summaries."""

from typing import Any, Final, NamedTuple

from coordination.celery_outbox.core.states import AWAITING_OPERATOR, UNFINISHED, CeleryState
from coordination.celery_outbox.operator.databases import now_us
from coordination.celery_outbox.operator.samples import by_due, ended_since

STATE_ROWS: Final = 2_000
_OUTCOMES: Final = (CeleryState.SUCCEEDED, CeleryState.FAILED, CeleryState.RETRIED)
_COLUMNS: Final = (
    *("task_id", "task", "state", "error", "losses", "crashes"),
    *("created_us", "started_us", "ended_us"),
)


class RecentMessages(NamedTuple):
    """The runs that have ended in a period, and the rows that have not ended."""

    rows: list[Any]
    """Named tuples of `_COLUMNS`."""
    capped_states: set[str]
    complete_from_us: int
    """The time from which no ended run is missing."""


def recent_messages(using: str, *, period_s: float) -> RecentMessages:
    """Return the latest `STATE_ROWS` of each state, and as many that were sent twice."""
    end_us = now_us(using)
    since_us = end_us - round(period_s * 1_000_000)
    rows: list[Any] = []
    capped: set[str] = set()
    complete_from_us = 0
    for state in _OUTCOMES:
        sample = ended_since(using, [state], since_us=since_us, now_us=end_us, limit=STATE_ROWS)
        rows += sample.rows(*_COLUMNS)
        complete_from_us = max(complete_from_us, sample.complete_from_us)
        if sample.complete_from_us:
            capped.add(state)
    for state in (*UNFINISHED, *AWAITING_OPERATOR):
        latest = by_due(using, state).reverse().values_list(*_COLUMNS, named=True)
        found = list(latest[: STATE_ROWS + 1])
        rows += found[:STATE_ROWS]
        if len(found) > STATE_ROWS:
            capped.add(state)
    return RecentMessages(rows, capped, complete_from_us)
