"""Finds the first due row of each kind, at a cost that an old snapshot does not raise.

While a backup holds a snapshot, PostgreSQL keeps an index entry for each earlier state of each
row. A search then continues where the last one has ended, and seldom starts further back.
"""

import math
from dataclasses import dataclass
from typing import Final, NamedTuple

from coordination.base.portable_sql import PortableSql
from coordination.celery_outbox.core.states import ENDED, UNFINISHED, CeleryState
from coordination.celery_outbox.row_sql import TABLE, UNREPORTED_US, has_state
from coordination.connections.postgresql.index_hint import BY_INDEX
from coordination.runtime import clock

OVERLAP_US: Final = 2_000_000
"""A statement's rows can become visible this long after its time."""
SAVED_EVERY_S: Final = 15.0
SAVED_LOOKBACK_US: Final = 300_000_000
"""A saved row becomes visible only with its transaction, and so perhaps long after it was due."""
FULL_EVERY_S: Final = 60.0
OLD_TRANSACTIONS: Final = 100

# Unlike the views, these functions are seldom revoked. Autovacuum has no user, and keeps no rows.
HAS_OLD_SNAPSHOT: Final = f"""
EXISTS (
    SELECT FROM pg_stat_get_activity(NULL)
    WHERE age(backend_xmin) > {OLD_TRANSACTIONS} AND usesysid IS NOT NULL
        AND COALESCE(datid = (SELECT oid FROM pg_database WHERE datname = current_database()), true)
    UNION ALL SELECT FROM pg_get_replication_slots() WHERE age(xmin) > {OLD_TRANSACTIONS})"""


class FirstDue(NamedTuple):
    """When the first overdue row of each kind was due, or None if there is none."""

    saved_us: int | None
    sent_us: int | None
    running_us: int | None
    ended_us: int | None
    discarded_us: int | None
    """Of a discard that Celery does not know of."""


_KINDS: Final = {
    "saved_us": [CeleryState.SAVED],
    "sent_us": [CeleryState.SENT],
    "running_us": [CeleryState.RUNNING],
    "ended_us": ENDED,
}
_FROM_START: Final = dict.fromkeys(_KINDS, -(2**62))


def _first_of(kind: str) -> str:
    firsts = " UNION ALL ".join(
        f"SELECT (SELECT due_us FROM {TABLE} WHERE node = %(node)s AND {has_state(state)} "
        f"AND due_us BETWEEN %({kind})s AND {{now}} ORDER BY due_us LIMIT 1) AS due_us"
        for state in _KINDS[kind]
    )
    return f"(SELECT min(due_us) FROM ({firsts}) of_{kind})"


def _first_unreported(node: str, before_us: int | str) -> str:
    return (
        f"(SELECT due_us - {UNREPORTED_US} FROM {TABLE} "
        f"WHERE node = {node} AND {has_state(CeleryState.DISCARDED)} "
        f"AND due_us BETWEEN {UNREPORTED_US} AND {UNREPORTED_US} + {before_us} "
        "ORDER BY due_us LIMIT 1)"
    )


_FIRSTS: Final = (*map(_first_of, _KINDS), _first_unreported("%(node)s", "{now}"))
_FIRST_DUE: Final = f"SELECT {{now}}, {', '.join(_FIRSTS)} {BY_INDEX}"
_STATES: Final = " UNION ALL ".join(f"SELECT '{state}' AS state" for state in UNFINISHED + ENDED)


def poll_sql(node: str, *, is_enabled: bool) -> str:
    """Return PostgreSQL's query for the time at which `DueSearch.find` is next needed."""
    quoted = f"'{node}'"  # a node's name has no quotes
    first = (
        f"SELECT due_us FROM {TABLE} WHERE node = {quoted} AND state = s.state "
        f"AND due_us < {UNREPORTED_US} ORDER BY due_us LIMIT 1"
    )
    unreported = _first_unreported(quoted, UNREPORTED_US)
    next_due = f"SELECT to_timestamp(LEAST(min(({first})), {unreported}) / 1e6) FROM ({_STATES}) s"
    if not is_enabled:  # the hint affects all that is polled, and the table no longer grows
        return next_due
    return f"SELECT CASE WHEN {HAS_OLD_SNAPSHOT} THEN now() ELSE ({next_due}) END {BY_INDEX}"


@dataclass(slots=True)
class DueSearch:
    """The searches of one database."""

    using: str
    _floors_us: dict[str, int] | None = None
    _full_at: float = -math.inf
    _saved_at: float = -math.inf

    def find(self) -> tuple[FirstDue, int]:
        """Return the first due times, and the database's time. Raises `DATABASE_ERRORS`."""
        sql = PortableSql(self.using)
        is_costly = sql.is_postgresql and sql.value(f"SELECT {HAS_OLD_SNAPSHOT}")
        ((now_us, *found),) = sql.rows(_FIRST_DUE, **self._start_us(is_costly=is_costly))
        self._floors_us = {
            kind: min(now_us - OVERLAP_US, now_us if due_us is None else due_us)
            for kind, due_us in zip(_KINDS, found, strict=False)
        }
        return FirstDue(*found), now_us

    def _start_us(self, *, is_costly: bool) -> dict[str, int]:
        now, floors_us = clock.monotonic(), self._floors_us
        # The times advance before the search, so that one which times out stops no later one.
        if floors_us is None or not is_costly or now >= self._full_at + FULL_EVERY_S:
            self._full_at = self._saved_at = now
            self._floors_us = floors_us or dict.fromkeys(_KINDS, clock.time_ms() * 1000)
            return _FROM_START
        if now >= self._saved_at + SAVED_EVERY_S:
            self._saved_at = now
            return floors_us | {"saved_us": floors_us["saved_us"] - SAVED_LOOKBACK_US}
        return floors_us
