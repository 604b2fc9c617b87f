"""Reads how commits have ended: by name for the dashboard, and in short periods for health."""

# ruff: noqa: S608 - only constants are interpolated

from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from dataclasses import dataclass
from typing import Any, Final

from django.db import connections

from coordination import conf
from coordination.connections.database_errors import DATABASE_ERRORS, ErrorKind, classify
from coordination.connections.django_db import database
from coordination.connections.postgresql.pool import PostgreSQLPool
from coordination.transactions.core import endings
from coordination.transactions.core.endings import (
    VIOLATED,
    VOTED_NO,
    CommitSummary,
    Ending,
    EndingCount,
)
from coordination.transactions.endings import error_lines
from coordination.transactions.endings.statements import HOUR_S, MINUTE_S, PERIOD_S, RETENTION_S
from coordination.transactions.stores.record_packing import PACKED_RECORDS

SUMMARY_ROWS: Final = 50_000
RECENT_ROWS: Final = 10_000
VIOLATED_ROWS: Final = 2_000
LATE_ABORT_MS: Final = 180_000
"""An abort this long after the deadline cleans up after an outage, and is no current failure."""
_WINDOWS_TO_DECIDE: Final = 3
"""Only the start of a transaction is indexed, so one that took longer than this is left out."""

_SUMMARIES: Final = """
SELECT name, ending, error, sum(count)::bigint AS count, sum(deadlocks)::bigint AS deadlocks,
    sum(total_ms)::bigint AS total_ms, max(longest_ms) AS longest_ms, max(last_ms) AS last_ms,
    (array_agg(last_gid ORDER BY last_ms DESC))[1] AS last_gid, count(*) AS stored_rows
FROM (
    SELECT * FROM concord_commit_count WHERE width_s = %s AND bucket > now() - %s * interval '1 s'
    ORDER BY bucket DESC LIMIT %s) AS newest
GROUP BY name, ending, error"""
# The start of the oldest interval that `_SUMMARIES` covers.
_SINCE: Final = (
    """to_timestamp((floor(extract(epoch FROM now() - %s * interval '1 s') / %s) + 1) * %s)"""
)
# The audit may find a violation long after the commit was counted, or may not have run yet.
_SUSPECTS: Final = f"""
SELECT gid FROM (SELECT * FROM concord_violation ORDER BY id DESC LIMIT %s) AS newest
WHERE verdict = 'atomicity' AND found_at >= {_SINCE}
UNION ALL SELECT gid FROM (
    SELECT gid, ended_at FROM concord_transaction_record WHERE NOT heuristic = ''
    ORDER BY begun_at DESC LIMIT %s) AS newest
WHERE ended_at >= {_SINCE}"""
_VIOLATED: Final = f"""
SELECT name, gid AS last_gid, (extract(epoch FROM ended_at) * 1000)::bigint AS last_ms
FROM ({PACKED_RECORDS.select_named(("gid", "name", "outcome", "ended_at"))}) AS named
WHERE outcome = 'committed' AND ended_at >= {_SINCE}"""
_DECIDED: Final = f"""
WITH recent AS MATERIALIZED (
    SELECT gid, name, outcome, created_at, decided_at, deadline_at,
        CASE outcome WHEN 'aborted' THEN left(reason, 1000) ELSE '' END AS reason
    FROM concord_transaction
    WHERE created_at > now() - {_WINDOWS_TO_DECIDE} * %(window_ms)s::int * interval '1 ms'
    ORDER BY created_at DESC LIMIT %(limit)s::int
), grouped AS (
    SELECT name, outcome, reason, outcome = 'aborted' AND decided_at >= deadline_at AS timed_out,
        CASE WHEN reason LIKE '%%{VOTED_NO}' THEN ARRAY(SELECT b.reason FROM concord_branch b
            WHERE b.transaction_id = gid AND b.vote = 'no' ORDER BY b.seq) END AS no_votes,
        count(*), floor(extract(epoch FROM max(decided_at)) * 1000) AS last_ms, max(gid) AS last_gid
    FROM recent WHERE decided_at > now() - %(window_ms)s::int * interval '1 ms'
        AND (outcome = 'committed' OR decided_at < deadline_at + {LATE_ABORT_MS} * interval '1 ms')
    GROUP BY 1, 2, 3, 4, 5, floor(extract(epoch FROM decided_at) / {PERIOD_S})
)
SELECT json_build_object('groups', (SELECT json_agg(grouped) FROM grouped), 'covered_ms', (
    SELECT ceil(extract(epoch FROM now() - min(created_at)) * 1000) FROM recent
    HAVING count(*) = %(limit)s::int))"""
_REPORTED: Final = f"""
SELECT json_agg(newest) FROM (
    SELECT name, ending, error, count, deadlocks, last_ms FROM concord_commit_count
    WHERE width_s = {PERIOD_S} AND count > 0
        AND bucket > now() - (%(window_ms)s::int + {endings.PERIOD_MS}) * interval '1 ms'
        AND last_ms > extract(epoch FROM now()) * 1000 - %(window_ms)s::int
    ORDER BY bucket DESC LIMIT %(limit)s::int) AS newest"""


@dataclass(frozen=True, slots=True, kw_only=True)
class Summaries:
    """The commits of a time range by name, worst first."""

    rows: list[CommitSummary]
    is_capped: bool
    """Whether the oldest part of the range was left out."""


def summaries(window_s: int) -> Summaries:
    """Sum up the last `window_s`, rounded out to minutes or hours. Raises Django's errors."""
    width_s = MINUTE_S if window_s <= RETENTION_S[MINUTE_S] else HOUR_S
    groups = _read(_SUMMARIES, (width_s, window_s + width_s, SUMMARY_ROWS))
    stored_rows = sum(group.pop("stored_rows") for group in groups)
    since = (window_s + width_s, width_s, width_s)
    suspects = _read(_SUSPECTS, (VIOLATED_ROWS, *since) * 2) if groups else []
    gids = list({row["gid"] for row in suspects})
    violated = _read(_VIOLATED, (gids, gids, *since)) if gids else []
    rows = endings.summarize(
        map(_stored_count, groups),
        violated=[EndingCount(ending=Ending.FAILED, error=VIOLATED, **row) for row in violated],
    )
    is_capped = stored_rows >= SUMMARY_ROWS or len(suspects) >= VIOLATED_ROWS
    return Summaries(rows=rows, is_capped=is_capped)


def has_endings() -> bool:
    """Return whether any commit has been counted. Raises Django's errors."""
    return bool(_read("SELECT id FROM concord_commit_count LIMIT 1", ()))


def recent_endings(pool: PostgreSQLPool, *, window_ms: int, deadline_ms: int) -> list[EndingCount]:
    """Return the endings of the last minutes by period, oldest first. Raises the pool's errors.

    A block's successes are missing until the observer imports them, unlike its early failures.
    """
    params = {"window_ms": window_ms, "limit": RECENT_ROWS}
    decided = pool.value(_DECIDED, params, deadline_ms=deadline_ms)
    counts = [_decided_count(group) for group in decided["groups"] or ()]
    # Failures must not cover a longer time than the successes with which they are compared.
    params["window_ms"] = min(window_ms, decided["covered_ms"] or window_ms)
    with _optional_table():
        counts += map(_stored_count, pool.value(_REPORTED, params, deadline_ms=deadline_ms) or ())
    return endings.merge(counts)


def _decided_count(group: dict[str, Any]) -> EndingCount:
    reason = endings.with_vote(group["reason"], group["no_votes"] or ())
    return EndingCount(
        name=group["name"],
        ending=endings.ending_of(group["outcome"], reason, timed_out=group["timed_out"]),
        error=reason and error_lines.of_reason(reason),
        count=group["count"],
        timed_out=group["count"] if group["timed_out"] else 0,
        last_ms=group["last_ms"],
        last_gid=group["last_gid"],
    )


def _stored_count(row: dict[str, Any]) -> EndingCount:
    return EndingCount(ending=Ending(row.pop("ending")), **row)


def _read(sql: str, params: Sequence[Any]) -> list[dict[str, Any]]:
    using = conf.current().transactions.using
    if database.is_postgresql(using):
        with _optional_table(), connections[using].cursor() as cursor:
            cursor.execute(sql, params)
            names = [column.name for column in cursor.description]
            return [dict(zip(names, row, strict=True)) for row in cursor.fetchall()]
    return []


@contextmanager
def _optional_table() -> Iterator[None]:
    try:
        yield
    except DATABASE_ERRORS as error:
        if classify(error) not in (ErrorKind.MISSING_SCHEMA, ErrorKind.DENIED):
            raise
