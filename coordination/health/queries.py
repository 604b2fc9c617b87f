"""Reads the health data from the coordinator's database, mostly with one JSON statement.

Every subquery reads a bounded number of rows through an index. Transactions come from the
coordinator's own tables, so their data is current even while no observer process runs.
"""

# ruff: noqa: S608 - only constants are interpolated

import json
from collections.abc import Iterable, Mapping
from typing import Any, Final

from django.conf import settings as django_settings

from coordination.base.observer.cursors import FEED_CURSOR
from coordination.base.observer.event_import.repository import UNIMPORTED_MAX
from coordination.connections.django_db.lost_sessions import STATEMENT_MARK
from coordination.connections.postgresql.pool import PostgreSQLPool
from coordination.exceptions import StoreUnavailable
from coordination.health import thresholds
from coordination.health.core.deadlock_rules import parse_contended
from coordination.health.core.peer_rules import PeerWait
from coordination.health.facts import CoordinatorFacts, ObjectSample, QueueFacts
from coordination.health.object_names import name_in
from coordination.health.rules.catalog import QUERY_RULES
from coordination.health.sql import sql_ago, sql_ms
from coordination.health.types import AffectedObject, Cause, ObserverProgress, ProblemKey
from coordination.kernel.settings.values import Settings
from coordination.queues.core.declarations import DEAD_LETTER_SUFFIX
from coordination.transactions.core.types import SKIPPED_REASON
from coordination.transactions.endings.queries import LATE_ABORT_MS

_COMMENT: Final = "/* concord health */"
MARKER: Final = STATEMENT_MARK + _COMMENT
"""How the health query starts in `pg_stat_activity`."""
ROWS_MAX: Final = 1_000
"""The maximum number of rows to count, so that the query stays fast during an outage."""
QUEUES_MAX: Final = 50
PENDING_EVENTS_MAX: Final = 500
_OBJECT_KINDS: Final = {
    "atomicity": "transaction",
    "mutual_exclusion": "lock",
    "counter_history": "counter",
    "queue_balance": "queue",
    "cache_staleness": "cache",
}


def _sample(rows: str, since: str) -> str:
    """Return an SQL subquery that summarizes the transactions in the table or CTE named `rows`.

    It yields the JSON for an `ObjectSample`: the row count, the earliest value of the column
    `since`, and the `gid` and `name` of the first few rows, sorted by `since`.
    """
    return f"""(SELECT json_build_object('count', count(*), 'since_ms', {sql_ms(f"min({since})")},
        'objects', (SELECT json_agg(json_build_array(gid, name)) FROM (
            SELECT gid, name FROM {rows} ORDER BY {since} LIMIT {thresholds.AFFECTED_MAX}
        ) AS listed)) FROM {rows})"""


# The records are complete up to the observer's last report, unless it has many events to apply or
# to import. Fewer events may be old because their transaction was long.
OBSERVER: Final = f"""
SELECT json_build_object('now_ms', {sql_ms("statement_timestamp()")},
    'reported_ms',
        (SELECT {sql_ms("updated_at")} FROM concord_cursor WHERE name = '{FEED_CURSOR}'),
    'pending_ms', (SELECT {sql_ms("at")} FROM concord_event_row WHERE seq IS NULL
        ORDER BY id OFFSET {PENDING_EVENTS_MAX} LIMIT 1),
    'importing_ms', (SELECT min((
        SELECT newest_us / 1000 FROM concord_event_batch
        WHERE object = split_part(c.name, ':', 1) ORDER BY last_seq DESC LIMIT 1))
        FROM concord_cursor c WHERE c.name ~ '^(lock|counter|queue):[^:]+$'
            AND c.seq > {UNIMPORTED_MAX}
            AND c.updated_at > {sql_ago(thresholds.OBSERVER_STALE_MS)}))
"""

# Only unfinished transactions have a `next_at`. A saga's steps hold no locks while they wait.
# `decided_at` has no index, so `decided` takes the decided transactions that began last.
_TRANSACTIONS: Final = f"""
unfinished AS MATERIALIZED (
    SELECT gid, name, outcome, created_at, deadline_at, decided_at, next_at,
        CASE WHEN outcome IS NULL AND created_at < {sql_ago(thresholds.IN_DOUBT_MS)} THEN (
            SELECT min(voted_at) FROM concord_branch b WHERE b.transaction_id = t.gid
                AND vote = 'yes' AND actual IS NULL AND mode <> 'saga') END AS prepared_at
    FROM concord_transaction t WHERE next_at IS NOT NULL ORDER BY next_at LIMIT {ROWS_MAX}
), in_doubt AS (
    SELECT * FROM unfinished WHERE prepared_at < {sql_ago(thresholds.IN_DOUBT_MS)}
), stuck AS (
    SELECT *, coalesce(decided_at, deadline_at) AS due_at FROM unfinished
    WHERE (decided_at < {sql_ago("%(stuck_ms)s::bigint")}
            OR outcome IS NULL AND deadline_at < {sql_ago("%(late_ms)s::bigint")})
        AND gid NOT IN (SELECT gid FROM in_doubt)
), heuristic AS (
    SELECT gid, name, coalesce(ended_at, begun_at) AS ended_at FROM concord_transaction_record r
    WHERE heuristic <> '' AND begun_at > statement_timestamp() - interval '1 day'
        AND NOT coalesce((SELECT bool_and(acknowledged_at IS NOT NULL) FROM concord_violation v
            WHERE v.gid = r.gid AND v.verdict = 'atomicity'), false)
    ORDER BY begun_at DESC LIMIT {ROWS_MAX}
), decided AS MATERIALIZED (
    SELECT gid, name, outcome, created_at, decided_at,
        outcome = 'aborted' AND decided_at >= deadline_at AS timed_out
    FROM (
        SELECT * FROM concord_transaction WHERE decided_at IS NOT NULL
        ORDER BY created_at DESC LIMIT {ROWS_MAX}) AS t
    WHERE decided_at > {sql_ago(thresholds.OUTCOME_WINDOW_MS)} AND (outcome = 'committed'
        OR decided_at < deadline_at + {LATE_ABORT_MS} * interval '1 millisecond')
), branches AS MATERIALIZED (
    SELECT t.*, b.* FROM (
        (SELECT gid, name, created_at, true AS waited FROM unfinished WHERE outcome IS NULL
            ORDER BY created_at LIMIT 100)
        UNION ALL (SELECT gid, name, created_at, timed_out FROM decided
            ORDER BY decided_at DESC LIMIT 100)
    ) AS t, LATERAL (
        SELECT node, participant, voted_at, vote IS NULL AND attempts = 0 AND last_error = ''
            AND form IN ('prepare', 'one_phase') AND "after" = '[]' AS is_unclaimed
        FROM concord_branch WHERE transaction_id = t.gid OFFSET 0) AS b
), unclaimed AS (
    SELECT node, participant, gid, name, {sql_ms("created_at")} AS since_ms
    FROM (SELECT *, max(voted_at) OVER (PARTITION BY node) AS last_vote_at FROM branches) AS b
    WHERE waited AND is_unclaimed AND created_at < {sql_ago(thresholds.UNCLAIMED_MS)}
        AND coalesce(last_vote_at, '-infinity')
            < greatest(created_at, {sql_ago(thresholds.UNCLAIMED_MS)})
)"""

_STUCK_STEPS: Final = f"""
SELECT DISTINCT CASE WHEN outcome IS NULL THEN 'pivot' ELSE 'compensation' END
FROM (SELECT * FROM stuck ORDER BY due_at LIMIT {thresholds.AFFECTED_MAX}) AS t
WHERE EXISTS (SELECT FROM concord_branch WHERE transaction_id = t.gid AND actual IS NULL
    AND (outcome IS NULL AND form = 'pivot' AND vote IS NULL
        OR outcome = 'aborted' AND mode = 'saga') OFFSET 0)"""

# The coordinator also records votes and results itself, for the branches that it gives up on.
_IS_PEERS_ANSWER: Final = f"reason !~ '^(never asked for|deadline |{SKIPPED_REASON})'"
# A peer is asked to vote once the steps before it have, and to compensate after the later ones.
_PEER_WAITS: Final = f"""{_COMMENT} WITH {_TRANSACTIONS}, troubled AS (
    SELECT gid, name, outcome, created_at, decided_at, true AS is_overdue,
        coalesce(outcome = 'aborted' AND decided_at >= deadline_at, false) AS has_timed_out
    FROM unfinished WHERE gid IN (SELECT gid FROM in_doubt UNION SELECT gid FROM stuck)
    UNION ALL SELECT gid, name, outcome, created_at, decided_at, false, true
    FROM decided WHERE timed_out
    ORDER BY created_at DESC LIMIT 100
), answers AS MATERIALIZED (
    SELECT node, max(voted_at) AS voted_at, max(finished_at) AS finished_at
    FROM (SELECT node, reason, voted_at, finished_at FROM concord_branch
        ORDER BY id DESC LIMIT {ROWS_MAX}) AS recent
    WHERE {_IS_PEERS_ANSWER} GROUP BY node
)
SELECT json_agg(x) FROM (
    SELECT b.node, gid, name, is_overdue, has_timed_out, w.*
    FROM troubled t, LATERAL (
        SELECT * FROM concord_branch WHERE transaction_id = t.gid AND %(peers)s::jsonb ? node
        OFFSET 0
    ) AS b LEFT JOIN answers a USING (node), LATERAL (
        SELECT {sql_ms("created_at")} AS asked_ms, {sql_ms("a.voted_at")} AS answered_ms
        WHERE (b.vote IS NULL OR starts_with(b.reason, 'deadline '))
            AND (outcome IS DISTINCT FROM 'aborted' OR NOT is_overdue)
            AND NOT EXISTS (SELECT FROM concord_branch e WHERE e.transaction_id = t.gid
                AND b."after" @> to_jsonb(e.seq) AND coalesce(e.vote, 'no') = 'no')
        UNION ALL SELECT {sql_ms("decided_at")}, {sql_ms("a.finished_at")}
        WHERE is_overdue AND b.actual IS NULL
            AND (outcome = 'aborted' OR outcome = 'committed' AND b.vote = 'yes')
            AND NOT EXISTS (SELECT FROM concord_branch l WHERE l.transaction_id = t.gid
                AND b.mode = 'saga' AND l."after" @> to_jsonb(b.seq) AND l.actual IS NULL)
    ) AS w
) AS x"""

_OPEN_VIOLATIONS: Final = (
    "concord_violation v WHERE acknowledged_at IS NULL AND verdict = g.verdict"
)
# Each guarantee has its own limit, so that the violations of one cannot hide those of another. The
# recursion finds the guarantees with one index lookup each. The planner expects 10 rows from
# unnest() but 100 from a recursion, a cost at which it would spend seconds on JIT compilation.
_VIOLATIONS: Final = f"""
WITH RECURSIVE violated(verdict) AS (
    SELECT min(verdict) FROM concord_violation WHERE acknowledged_at IS NULL
    UNION ALL SELECT (SELECT min(verdict) FROM concord_violation
        WHERE acknowledged_at IS NULL AND verdict > g.verdict)
    FROM violated g WHERE g.verdict IS NOT NULL
)
SELECT g.verdict,
    (SELECT count(*) FROM (SELECT FROM {_OPEN_VIOLATIONS} ORDER BY found_at DESC LIMIT {ROWS_MAX})
        AS counted) AS count,
    (SELECT {sql_ms("min(found_at)")} FROM {_OPEN_VIOLATIONS}) AS since_ms,
    ARRAY(SELECT json_build_array(gid, CASE WHEN verdict = 'atomicity'
            THEN (SELECT name FROM concord_transaction t WHERE t.gid = v.gid) END)
        FROM {_OPEN_VIOLATIONS} ORDER BY found_at DESC LIMIT {thresholds.AFFECTED_MAX}) AS objects
FROM unnest(ARRAY(SELECT verdict FROM violated WHERE verdict IS NOT NULL)) AS g(verdict)
ORDER BY g.verdict"""

# The first condition is that of an index, which skips the empty queues.
_MAY_HAVE_PROBLEM: Final = f"""(ready > 0 OR dead > 0)
    AND (dead > 0 OR ready > grouped AND coalesce(
    oldest_at < sampled_at - {thresholds.BACKLOG_MS} * interval '1 millisecond', true))"""

# A dead-letter queue has no consumer, and its source queue reports its messages. A store that keeps
# no totals shows new dead letters only by the depth of that queue, which dips while it is browsed.
_QUEUES: Final = f"""
SELECT q.store, q.name, q.ready - q.grouped AS ready, q.in_flight, q.dead,
    {sql_ms("q.sampled_at - q.oldest_at")} AS oldest_ms, q.consuming_paused AS is_paused,
    coalesce(q.moved_in > 0 AND q.published + q.redriven = 0, false) AS has_only_moved_messages,
    coalesce(b.depths, '{{}}') AS depths, coalesce(b.published, 0) AS published,
    CASE WHEN q.delivered IS NOT NULL THEN coalesce(b.delivered, 0) END AS delivered,
    b.finished, {sql_ms("statement_timestamp() - b.first_dead_at")} AS first_dead_ago_ms,
    {sql_ms("statement_timestamp() - b.last_dead_at")} AS last_dead_ago_ms,
    coalesce(b.died, (
        SELECT q.dead - min(level) FROM (
            SELECT start, max(ready) OVER (ORDER BY start ROWS 3 PRECEDING) AS level
            FROM concord_queue_bucket WHERE q.died IS NULL AND key = q.store || ' ' || q.dead_letter
                AND start > statement_timestamp() - interval '6 minutes') AS levels
        WHERE start > statement_timestamp() - interval '5 minutes'), 0) AS new_dead
FROM (
    SELECT * FROM concord_queue_record q
    WHERE seen_at > {sql_ago(thresholds.SAMPLE_STALE_MS)} AND name NOT LIKE '%%{DEAD_LETTER_SUFFIX}'
        AND {_MAY_HAVE_PROBLEM}
        AND (ready = 0
            OR (store, name) NOT IN (SELECT store, dead_letter FROM concord_queue_record))
    ORDER BY ready > grouped DESC, event_at DESC NULLS LAST, key LIMIT {QUEUES_MAX}
) AS q, LATERAL (
    SELECT sum(published) AS published, sum(died) AS died,
        sum(delivered) FILTER (WHERE start > statement_timestamp() - interval '40 s') AS delivered,
        sum(acked + coalesce(died, 0))
            FILTER (WHERE start > statement_timestamp() - interval '40 s') AS finished,
        min(start) FILTER (WHERE died > 0) AS first_dead_at,
        max(start) FILTER (WHERE died > 0) AS last_dead_at,
        array_agg(ready ORDER BY start)
            FILTER (WHERE start > statement_timestamp() - interval '1 minute') AS depths
    FROM concord_queue_bucket
    WHERE key = q.key AND start > statement_timestamp() - interval '5 minutes'
) AS b ORDER BY q.key"""

_UNSAMPLED_QUEUES: Final = f"""
SELECT key FROM concord_queue_record
WHERE seen_at <= {sql_ago(thresholds.SAMPLE_STALE_MS)}
    AND seen_at > {sql_ago(thresholds.QUEUE_GONE_MS)} AND {_MAY_HAVE_PROBLEM}
ORDER BY key LIMIT {ROWS_MAX}"""

_CACHES: Final = f"""
SELECT key, (journal->>'journal')::bigint AS count,
    {sql_ms("seen_at")} - ((journal->>'oldest_s')::float8 * 1000)::bigint AS since_ms,
    coalesce(seen_at <= {sql_ago(thresholds.SAMPLE_STALE_MS)}, true) AS is_stale
FROM concord_cache_record
WHERE (journal->>'oldest_s')::float8 * 1000 > {thresholds.UNFLUSHED_MS} ORDER BY key"""

_CONTENDED_LOCKS: Final = f"""
SELECT key, name, holders, waiters FROM concord_lock_record
WHERE waiting > 0 AND holding > 0 AND waiting_since < {sql_ago(thresholds.DEADLOCK_MS)}
    AND coalesce(until > statement_timestamp(), true)
ORDER BY waiting DESC, key LIMIT 100"""

# Not part of `FACTS`, which must also work before the incidents' table has been created.
_OPEN_INCIDENTS: Final = f"""{_COMMENT} SELECT cause, subject FROM concord_incident
WHERE ended_at IS NULL AND cause IN ('{Cause.BACKLOG}', '{Cause.DEAD_LETTERS}') LIMIT {ROWS_MAX}"""

PING: Final = f"""SELECT CASE WHEN pg_is_in_recovery() THEN pg_current_xact_id()::text
    WHEN current_setting('transaction_read_only')::bool
        THEN 'The database is read-only (default_transaction_read_only).'
    WHEN current_setting('synchronous_standby_names') <> '' AND EXISTS (
        SELECT FROM pg_stat_activity
        WHERE wait_event = 'SyncRep' AND query_start < {sql_ago(thresholds.BLOCKED_MS)})
        THEN 'Commits wait for a synchronous standby that does not respond.' END"""
"""Returns why the server accepts no writes, or null.

It fails on a standby, so that the pool tries the other servers in HOST.
"""

_RULE_ROWS: Final = ", ".join(
    f"'{cause}', (SELECT json_agg(x) FROM ({rule.sql}) AS x)" for cause, rule in QUERY_RULES.items()
)

FACTS: Final = f"""{_COMMENT} WITH {_TRANSACTIONS}
SELECT json_build_object(
    'observer', ({OBSERVER}),
    'has_incident_table', to_regclass('concord_incident') IS NOT NULL,
    'sweep_overdue_ms', (
        SELECT greatest(0, {sql_ms("statement_timestamp() - min(next_at)")}) FROM unfinished),
    'in_doubt', {_sample("in_doubt", "prepared_at")},
    'stuck', {_sample("stuck", "due_at")},
    'stuck_steps', ARRAY({_STUCK_STEPS}),
    'has_timeouts', EXISTS (SELECT FROM decided WHERE timed_out),
    'heuristic', {_sample("heuristic", "ended_at")},
    'unclaimed', (SELECT json_agg(x ORDER BY since_ms) FROM unclaimed AS x),
    'violations', (SELECT json_agg(x) FROM ({_VIOLATIONS}) AS x),
    'queues', (SELECT json_agg(x) FROM ({_QUEUES}) AS x),
    'unsampled_queues', ARRAY({_UNSAMPLED_QUEUES}),
    'caches', (SELECT json_agg(x) FROM ({_CACHES}) AS x),
    'locks', (SELECT json_agg(x) FROM ({_CONTENDED_LOCKS}) AS x),
    {_RULE_ROWS}
), ({PING})"""


def read_coordinator(
    pool: PostgreSQLPool, settings: Settings, *, deadline_ms: int
) -> CoordinatorFacts:
    """Query the coordinator's database for the health of transactions, locks, queues and caches.

    Raises StoreUnavailable if a query fails, or OutcomeUnknown if no reply arrives in time.
    """
    limits = settings.transactions
    values = {
        "stuck_ms": limits.stuck_ms,
        "late_ms": max(limits.resend_after_ms, thresholds.PAST_DEADLINE_MS),
    }
    ((row, refusal),) = pool.rows(FACTS, values, deadline_ms=deadline_ms)
    check_refusal(pool, refusal)
    now_ms = row["observer"]["now_ms"]
    caches = row["caches"] or ()
    queues = [QueueFacts(**each) for each in row["queues"] or ()]
    needs_incidents = row["has_incident_table"] and any(q.ready or q.new_dead for q in queues)
    peer_waits = None
    if settings.peers and (
        row["has_timeouts"] or row["in_doubt"]["count"] or row["stuck"]["count"]
    ):
        peers = json.dumps(list(settings.peers))
        peer_waits = pool.value(_PEER_WAITS, {**values, "peers": peers}, deadline_ms=deadline_ms)
    return CoordinatorFacts(
        now_ms=now_ms,
        observer=parse_observer(row["observer"]),
        has_incident_table=row["has_incident_table"],
        sweep_overdue_ms=row["sweep_overdue_ms"],
        in_doubt=_parse_sample(row["in_doubt"]),
        stuck=_parse_sample(row["stuck"]),
        stuck_steps=row["stuck_steps"],
        peer_waits=[PeerWait(**wait) for wait in peer_waits or ()],
        heuristic=_parse_sample(row["heuristic"]),
        unclaimed=_parse_unclaimed(row["unclaimed"] or (), settings),
        violations={
            each["verdict"]: _parse_sample(each, _OBJECT_KINDS.get(each["verdict"]))
            for each in row["violations"] or ()
        },
        open_incidents=_read_open_incidents(pool, deadline_ms) if needs_incidents else frozenset(),
        queues=queues,
        unsampled_queues=frozenset(row["unsampled_queues"]),
        unflushed={
            each["key"]: _parse_sample(each | {"objects": [(each["key"], None)]}, "cache")
            for each in caches
            if not each["is_stale"]
        },
        has_unsampled_changes=any(
            each["is_stale"] and each["key"] in django_settings.CACHES for each in caches
        ),
        contended_locks=[parse_contended(lock) for lock in row["locks"] or ()],
        rule_rows={cause: row[cause] for cause in QUERY_RULES if row[cause]},
    )


def check_refusal(pool: PostgreSQLPool, refusal: str | None) -> None:
    """Raise StoreUnavailable if `PING` has returned a reason."""
    if refusal:
        pool.drop()  # a session keeps its settings, so only a new one sees the repair
        raise StoreUnavailable(refusal)


def _read_open_incidents(pool: PostgreSQLPool, deadline_ms: int) -> frozenset[ProblemKey]:
    """Return the cause and subject of each queue problem that has an open `Incident` row.

    These rows also cover problems that began before this process started.
    """
    rows = pool.rows(_OPEN_INCIDENTS, deadline_ms=deadline_ms)
    return frozenset((Cause(cause or ""), subject or "") for cause, subject in rows)


def parse_observer(row: Mapping[str, Any]) -> ObserverProgress:
    """Build an `ObserverProgress` from the JSON that the `OBSERVER` query returns."""
    now_ms, reported_ms = row["now_ms"], row["reported_ms"]
    if reported_ms is None:
        return ObserverProgress(is_stopped=True, is_lagging=False, as_of_ms=None, age_ms=None)
    as_of_ms = min(each for each in (reported_ms, row["pending_ms"], row["importing_ms"]) if each)
    is_stopped = now_ms - reported_ms > thresholds.OBSERVER_STALE_MS
    return ObserverProgress(
        is_stopped=is_stopped,
        is_lagging=not is_stopped and now_ms - as_of_ms > thresholds.OBSERVER_STALE_MS,
        as_of_ms=as_of_ms,
        age_ms=max(0, now_ms - as_of_ms),
    )


def _parse_sample(row: Mapping[str, Any], kind: str | None = "transaction") -> ObjectSample:
    objects = [
        AffectedObject(kind, key, name or name_in(kind, key))
        for key, name in row["objects"] or ()
        if kind is not None
    ]
    return ObjectSample(
        count=row["count"], since_ms=row["since_ms"], objects=tuple(dict.fromkeys(objects))
    )


def _parse_unclaimed(
    rows: Iterable[Mapping[str, Any]], settings: Settings
) -> dict[str, ObjectSample]:
    by_node: dict[str, dict[str, Mapping[str, Any]]] = {}
    for row in rows:
        # Other participants run in their caller, which does not claim them.
        if settings.node_of_participant(row["participant"]) == row["node"]:
            by_node.setdefault(row["node"], {})[row["gid"]] = row
    return {
        node: ObjectSample(
            count=len(by_gid),
            since_ms=min(row["since_ms"] for row in by_gid.values()),
            objects=tuple(
                AffectedObject("transaction", gid, row["name"]) for gid, row in by_gid.items()
            )[: thresholds.AFFECTED_MAX],
        )
        for node, by_gid in by_node.items()
    }
