"""SQL that all auditors share: read the audit cursor and the import status."""

from __future__ import annotations

from collections.abc import Iterable
from dataclasses import dataclass
from datetime import datetime, timedelta

from coordination.base.observer.event_import.repository import cursor_name
from coordination.connections.django_db.database import Statement, StatementResult

PERIOD_S = 7.5
"""The longest normal time between an auditor's verdicts (saved audit results), in seconds.

A verdict older than twice this is shown as UNPROVEN. It is renewed every second, but this value is
much higher, so that a delay on a busy machine does not make verdicts UNPROVEN.
"""
IMPORT_OVERDUE_S = 2 * PERIOD_S
"""A store's events count as missing if no importer has read them for this many seconds.

Auditors then cannot report that a guarantee holds.
"""

CREATE_CURSOR = (
    "INSERT INTO concord_cursor (name, seq, epoch) VALUES (%s, 0, '') ON CONFLICT DO NOTHING"
)
READ_POSITIONS = """
SELECT a.seq, coalesce(f.seq, 0), clock_timestamp()
FROM concord_cursor a LEFT JOIN concord_cursor f ON f.name = %s WHERE a.name = %s
"""
READ_EVIDENCE = "SELECT checked, evidence FROM concord_verdict WHERE name = %s"
READ_LATEST_DAMAGE = """
SELECT coalesce(extract(epoch FROM greatest(
    (SELECT max(found_at) FROM concord_violation WHERE acknowledged_at IS NULL AND verdict = %s),
    (SELECT max(found_at) FROM concord_loss WHERE acknowledged_at IS NULL AND unproven ? %s)
)), 0)::float8
"""
READ_IMPORT_CURSORS = """
SELECT name, seq, epoch, extract(epoch FROM clock_timestamp() - updated_at)::float8
FROM concord_cursor WHERE name LIKE %s
"""
READ_OLDEST_UNSEQUENCED = """
SELECT at FROM concord_event_row WHERE seq IS NULL AND object || '' = %s ORDER BY id LIMIT 1
"""


@dataclass(frozen=True, slots=True, kw_only=True)
class ImportStatus:
    """The progress of copying events from stores such as Redis into the database's event table."""

    remaining: int
    """The number of events that the importer has still to copy."""
    problems: dict[str, str]
    """For each store whose events are not being imported, the reason, by store alias."""
    lost: bool
    """Whether a store has lost events, and the read models have not been repaired yet."""
    age_s: float
    """The seconds since the least recently read shard of any store was read."""
    drained_age_s: dict[str, float]
    """The same for each store that was then read to its end, by alias."""


def import_status_query(object_type: str) -> Statement:
    """Return the query that reads how far each store's `object_type` events have been imported.

    Pass the reply to `parse_import_status`.
    """
    return Statement(READ_IMPORT_CURSORS, (f"{object_type}:%",))


def parse_import_status(
    reply: StatementResult, object_type: str, stores: Iterable[str]
) -> ImportStatus:
    """Return the import status of `stores`, given the reply to `import_status_query`."""
    rows = {name: (seq, epoch, age_s) for name, seq, epoch, age_s in reply.rows}
    lost = {name.split(":")[1] for name, row in rows.items() if ":missing:" in row[1]}
    remaining, oldest_s, problems = 0, 0.0, dict[str, str]()
    drained = {}
    for alias in stores:
        store_remaining, _, age_s = rows.get(cursor_name(object_type, alias), (0, "", None))
        remaining, oldest_s = remaining + store_remaining, max(oldest_s, age_s or 0.0)
        if age_s is None:
            problems[alias] = f"the events of store {alias} have never been imported"
        elif age_s > IMPORT_OVERDUE_S:
            problems[alias] = f"the events of store {alias} were last imported {age_s:.0f} s ago"
        elif alias in lost:
            problems[alias] = f"store {alias} lost events and is being resynced"
        elif not store_remaining:
            drained[alias] = age_s
    return ImportStatus(
        remaining=remaining,
        problems=problems,
        lost=bool(lost),
        age_s=oldest_s,
        drained_age_s=drained,
    )


def backlog_sql(object_type: str) -> str:
    """Return SQL whose value changes when these events stop or resume reaching their auditor."""
    overdue = f"now() - interval '{IMPORT_OVERDUE_S} s'"
    # Of any type, because a search for one type may read the whole backlog.
    oldest = "SELECT at FROM concord_event_row WHERE seq IS NULL ORDER BY id LIMIT 1"
    return f"""ROW(CASE WHEN ({oldest}) < {overdue} THEN now() END,
    (SELECT array_agg(name ORDER BY name) FROM concord_cursor WHERE name LIKE '{object_type}:%'
        AND (epoch LIKE '%:missing:%' OR epoch = '' AND (seq > 0 OR updated_at < {overdue}))))
"""  # noqa: S608


def oldest_unsequenced_query(object_type: str) -> Statement:
    """Return a query for the time of the oldest event that the observer has not processed.

    Only events of `object_type` count.
    """
    return Statement(READ_OLDEST_UNSEQUENCED, (object_type,))


def flag_violated_records(records_table: str, verdict: str) -> Statement:
    """Return SQL that flags the dashboard rows of objects, such as locks, that have a violation.

    In `records_table`, the `disputed` column gets the description of the object's latest
    unacknowledged violation, or is cleared if there is none. The statement locks rows in key order,
    as the observer process does, so that the two cannot deadlock.
    """
    return Statement(
        f"""
WITH open AS (
    SELECT DISTINCT ON (gid) gid AS key, sentence FROM concord_violation
    WHERE verdict = %s AND acknowledged_at IS NULL ORDER BY gid, found_at DESC, id DESC
), wrong AS (
    SELECT r.key, coalesce(o.sentence, '') AS sentence
    FROM (SELECT key FROM {records_table} WHERE disputed <> '' UNION SELECT key FROM open) x
    JOIN {records_table} r USING (key) LEFT JOIN open o USING (key)
    WHERE r.disputed <> coalesce(o.sentence, '')
    ORDER BY r.key FOR UPDATE OF r
)
UPDATE {records_table} r SET disputed = w.sentence FROM wrong w WHERE r.key = w.key
""",  # noqa: S608 - the table name is a constant of the caller
        (verdict,),
    )


def is_within(at: str | None, age: timedelta, now: datetime) -> bool:
    """Return whether the ISO 8601 timestamp `at` is at most `age` before `now`."""
    return at is not None and now - datetime.fromisoformat(at) <= age
