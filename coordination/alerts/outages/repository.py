"""Numbers the outages of Concord's database, and records each one once the database is back.

During an outage no incident can be saved, yet its alerts need an incident number. Processes
therefore read `next_number` in advance and send their alerts with it. Afterwards, each of them
calls `record`, which saves the incident with that number as its id.

Times are passed as ages, because a process's clock may differ from the database's.
"""

# ruff: noqa: S608 - only constants are interpolated

import json
from collections.abc import Mapping
from typing import Final

from coordination.alerts.outages.numbers import PER_DAY, NumberedOutage, alert_id
from coordination.health.server_checks import DEADLINE_MS, database_pool
from coordination.health.sql import sql_ago
from coordination.health.tracker import CLOSE_AFTER_MS
from coordination.health.types import Cause, Problem

_IS_OUTAGE: Final = f"cause = '{Cause.DATABASE_UNREACHABLE}' AND subject = %(using)s"
_OPEN_OUTAGE_ID: Final = f"SELECT id FROM concord_incident WHERE {_IS_OUTAGE} AND ended_at IS NULL"
_HIGHEST_ID: Final = "SELECT max(id) FROM concord_incident"
_TODAYS_BASE: Final = f"to_char(now() AT TIME ZONE 'UTC', 'YYYYMMDD')::bigint * {PER_DAY}"

_SELECT_NEXT_NUMBER: Final = f"""
SELECT coalesce(({_OPEN_OUTAGE_ID}), 1 + greatest(({_HIGHEST_ID}), {_TODAYS_BASE}))"""

_SELECT_OTHER_INCIDENT: Final = f"""
SELECT 1 FROM concord_incident
WHERE id = %(number)s
    AND (NOT ({_IS_OUTAGE}) OR ended_at < {sql_ago("%(ended_ago_ms)s::bigint")})"""

# If the outage is already open under another number, this incident is recorded as ended, so that
# its alert gets a resolution too.
_INSERT_INCIDENT: Final = f"""
INSERT INTO concord_incident
    (subject, id, cause, status, params, started_at, last_seen_at, ended_at)
SELECT
    %(using)s::text AS subject,
    %(number)s::bigint AS id,
    '{Cause.DATABASE_UNREACHABLE}' AS cause,
    'down' AS status,
    %(params)s::jsonb AS params,
    {sql_ago("%(started_ago_ms)s::bigint")} AS started_at,
    outage.last_seen_at,
    CASE WHEN EXISTS ({_OPEN_OUTAGE_ID}) THEN outage.last_seen_at END AS ended_at
FROM (SELECT {sql_ago("%(seen_ago_ms)s::bigint")} AS last_seen_at) AS outage
ON CONFLICT (id) DO NOTHING"""

# An alert counts as sent if any process has sent it.
_UPSERT_ALERTS: Final = """
INSERT INTO concord_alert_delivery AS saved
    (id, incident_id, channel, event, state, due_at, ended_at)
SELECT
    alert.id,
    %(number)s AS incident_id,
    alert.channel,
    'opened' AS event,
    alert.state,
    now() AS due_at,
    CASE WHEN alert.state = 'sent' THEN now() END AS ended_at
FROM jsonb_to_recordset(%(alerts)s::jsonb) AS alert(id uuid, channel text, state text)
ON CONFLICT (incident_id, channel, event) DO UPDATE SET state = 'sent', ended_at = now()
    WHERE excluded.state = 'sent' AND saved.state <> 'sent'"""

# One statement, so that no sender finds the incident without its alerts.
_RECORD_OUTAGE: Final = f"WITH incident AS ({_INSERT_INCIDENT}) {_UPSERT_ALERTS}"


def next_number(using: str) -> int:
    """Return the number for an outage that begins now.

    If the last outage's incident is still open, the new outage continues it under the same number.
    """
    pool = database_pool(using)
    return int(pool.value(_SELECT_NEXT_NUMBER, {"using": using}, deadline_ms=DEADLINE_MS))


def record(outage: NumberedOutage, problem: Problem, sent: Mapping[str, bool], now_ms: int) -> None:
    """Save the outage's incident, and one alert for each channel. Idempotent.

    `sent` maps each channel to whether this process has sent its alert. The other alerts are saved
    as pending.
    """
    using = problem.subject
    number = outage.number
    seen_ago_ms = max(0, now_ms - outage.seen_ms)
    if _belongs_to_other_incident(using, number=number, seen_ago_ms=seen_ago_ms):
        # Receivers may have dropped the alerts as duplicates, so they must be sent again.
        number = next_number(using)
        sent = dict.fromkeys(sent, False)
    params = {
        "using": using,
        "number": number,
        "params": json.dumps(problem.params),
        "started_ago_ms": now_ms - outage.started_ms,
        "seen_ago_ms": seen_ago_ms,
        "alerts": json.dumps(_alert_rows(number, sent)),
    }
    database_pool(using).rows(_RECORD_OUTAGE, params, deadline_ms=DEADLINE_MS)


def _belongs_to_other_incident(using: str, *, number: int, seen_ago_ms: int) -> bool:
    """Return whether `number` is the id of another kind of incident, or of an earlier outage.

    An outage is an earlier one if it ended over `CLOSE_AFTER_MS` before this one was last seen.
    """
    params = {"using": using, "number": number, "ended_ago_ms": seen_ago_ms + CLOSE_AFTER_MS}
    return bool(database_pool(using).rows(_SELECT_OTHER_INCIDENT, params, deadline_ms=DEADLINE_MS))


def _alert_rows(number: int, sent: Mapping[str, bool]) -> list[dict[str, str]]:
    return [
        {
            "id": alert_id(number, channel),
            "channel": channel,
            "state": "sent" if is_sent else "pending",
        }
        for channel, is_sent in sent.items()
    ]
