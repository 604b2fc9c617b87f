"""Builds the SQL that adds to the counts and prunes them. No I/O."""

# ruff: noqa: S608 - only constants are interpolated

import json
from collections.abc import Iterable
from dataclasses import asdict
from typing import Final

from coordination.connections.statements import Statement
from coordination.transactions.core.endings import PERIOD_MS, EndingCount

PERIOD_S: Final = PERIOD_MS // 1000
MINUTE_S: Final = 60
HOUR_S: Final = 3_600
RETENTION_S: Final = {PERIOD_S: 15 * MINUTE_S, MINUTE_S: HOUR_S, HOUR_S: 7 * 24 * HOUR_S}
"""How long the intervals of each width are kept. Each width counts the same commits."""
ERRORS_MAX: Final = 250
"""Once an interval has this many rows, new ones lose their error, and at twice that their name."""

_WIDTHS: Final = f"(VALUES {', '.join(map(str, RETENTION_S.items()))}) AS w(width_s, retention_s)"
_OLDEST: Final = "now() - (w.retention_s + w.width_s) * interval '1 s'"
_SAME_BUCKET: Final = """concord_commit_count c
    WHERE (c.width_s, c.bucket, c.is_observed) = (g.width_s, g.bucket, {is_observed})"""
# Health reads the coordinator's own rows, so the observer leaves out the shortest intervals.
# All writers lock the rows in one order, so they cannot deadlock.
_ADD: Final = f"""
WITH shifted AS MATERIALIZED (
    SELECT *, last_ms + {{shift_ms}} AS at_ms FROM json_to_recordset({{counts}}::json) AS x(
        name text, ending text, error text, count bigint, deadlocks bigint, total_ms bigint,
        longest_ms bigint, last_ms bigint, last_gid text)
), given AS (
    SELECT *, to_timestamp(at_ms / 1000 / width_s * width_s) AS bucket FROM shifted, {_WIDTHS}
    WHERE to_timestamp(at_ms / 1000) > {_OLDEST} AND NOT ({{is_observed}} AND width_s = {PERIOD_S})
), ranked AS MATERIALIZED (
    SELECT *, coalesce(
        (SELECT 0 FROM {_SAME_BUCKET}
            AND (c.name, c.ending, c.error) = (g.name, g.ending, g.error)),
        (SELECT count(*) FROM {_SAME_BUCKET})
            + dense_rank() OVER (PARTITION BY width_s, bucket ORDER BY name, ending, error)) AS rank
    FROM given g
)
INSERT INTO concord_commit_count AS c (width_s, bucket, name, ending, error, is_observed,
    count, deadlocks, total_ms, longest_ms, last_ms, last_gid)
SELECT width_s, bucket, CASE WHEN rank <= {2 * ERRORS_MAX} THEN name ELSE '' END, ending,
    CASE WHEN rank <= {ERRORS_MAX} THEN error ELSE '' END, {{is_observed}},
    sum(count), sum(deadlocks), sum(total_ms), max(longest_ms), max(at_ms),
    (array_agg(last_gid ORDER BY at_ms DESC))[1]
FROM ranked GROUP BY 1, 2, 3, 4, 5 ORDER BY 1, 2, 3, 4, 5
ON CONFLICT (width_s, bucket, is_observed, name, ending, error) DO UPDATE SET
    count = c.count + excluded.count,
    deadlocks = c.deadlocks + excluded.deadlocks,
    total_ms = c.total_ms + excluded.total_ms,
    longest_ms = greatest(c.longest_ms, excluded.longest_ms),
    last_ms = greatest(c.last_ms, excluded.last_ms),
    last_gid = CASE WHEN excluded.last_ms >= c.last_ms THEN excluded.last_gid ELSE c.last_gid END"""

ADD_REPORTED: Final = _ADD.format(
    counts="$1",
    shift_ms="(extract(epoch FROM now()) * 1000)::bigint - $2::bigint",
    is_observed="false",
)
"""Takes `to_json()` and the caller's time in milliseconds, because its clock may differ."""
PRUNE: Final = f"""
DELETE FROM concord_commit_count WHERE id = ANY(ARRAY(
    SELECT id FROM {_WIDTHS}, LATERAL (
        SELECT id FROM concord_commit_count WHERE width_s = w.width_s AND bucket < {_OLDEST}
        ORDER BY bucket LIMIT 50000 FOR UPDATE SKIP LOCKED) AS expired))"""


def _if_possible(sql: str) -> Statement:
    """Keep a missing migration or grant from stopping the observer's transaction."""
    handler = "EXCEPTION WHEN undefined_table OR insufficient_privilege THEN NULL"
    return Statement(f"DO $$ BEGIN {sql}; {handler}; END $$")


PRUNE_IF_POSSIBLE: Final = _if_possible(PRUNE)
CLEAR_OBSERVED: Final = _if_possible("DELETE FROM concord_commit_count WHERE is_observed")
_ADD_OBSERVED: Final = _if_possible(
    _ADD.format(counts="current_setting('concord.endings')", shift_ms="0", is_observed="true")
)


def to_json(counts: Iterable[EndingCount]) -> str:
    """Return counts as the parameter of a statement."""
    return json.dumps([asdict(count) for count in counts])


def add_observed(counts: Iterable[EndingCount]) -> list[Statement]:
    """Return the statements that add counts in the observer's transaction."""
    # DO takes no parameters.
    hand_over = "SELECT set_config('concord.endings', %s, true) IS NULL"
    return [Statement(hand_over, (to_json(counts),)), _ADD_OBSERVED]
