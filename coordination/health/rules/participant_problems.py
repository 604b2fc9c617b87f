"""Finds the participants whose transactions all abort, while others commit. Does no I/O."""

from collections.abc import Collection, Iterator
from typing import Any, Final

from coordination import conf
from coordination.health import thresholds
from coordination.health.facts import CoordinatorFacts
from coordination.health.sql import sql_ago, sql_ms
from coordination.health.types import AffectedObject, Cause, HealthStatus, Problem, ProblemKey

TRANSACTIONS_MAX: Final = 10_000
_BEGUN_WITHIN_MS: Final = 3 * thresholds.OUTCOME_WINDOW_MS

# The search for a participant's last commit normally ends after a few rows. The planner expects
# only 10 rows from unnest(), which keeps it from compiling the statement with JIT.
SQL: Final = f"""
WITH recent AS MATERIALIZED (
    SELECT gid, name, outcome, created_at, decided_at, decided_at >= deadline_at AS timed_out
    FROM concord_transaction WHERE created_at > {sql_ago(_BEGUN_WITHIN_MS)}
    ORDER BY created_at DESC LIMIT {TRANSACTIONS_MAX}
), failures AS MATERIALIZED (
    SELECT t.*, b.participant FROM (
        SELECT * FROM recent
        WHERE outcome = 'aborted' AND decided_at > {sql_ago(thresholds.OUTCOME_WINDOW_MS)}
        ORDER BY timed_out DESC, decided_at DESC LIMIT 200
    ) AS t, LATERAL (
        SELECT DISTINCT participant FROM concord_branch
        WHERE transaction_id = t.gid AND (vote = 'no' OR t.timed_out AND vote IS NULL)) AS b
), suspects AS MATERIALIZED (
    SELECT participant, (SELECT created_at FROM concord_transaction WHERE gid = (
        SELECT c.gid FROM unnest(ARRAY(SELECT gid FROM recent WHERE outcome = 'committed')) c(gid)
        WHERE EXISTS (SELECT FROM concord_branch b
            WHERE b.transaction_id = c.gid AND b.participant = f.participant OFFSET 0)
        LIMIT 1)) AS committed_at
    FROM failures f GROUP BY participant HAVING count(*) >= {thresholds.STOPPED_TIMEOUTS}
    ORDER BY count(*) DESC LIMIT {thresholds.AFFECTED_MAX}
)
SELECT participant, count(*) AS aborted, count(*) FILTER (WHERE timed_out) AS timed_out,
    {sql_ms("min(created_at)")} AS since_ms,
    (array_agg(json_build_array(gid, name) ORDER BY decided_at DESC))[:{thresholds.AFFECTED_MAX}]
        AS transactions
FROM failures JOIN suspects USING (participant)
WHERE created_at > coalesce(committed_at, '-infinity')
    AND coalesce(committed_at, '-infinity') < {sql_ago(thresholds.NO_COMMIT_MS)}
GROUP BY participant ORDER BY participant"""  # noqa: S608


def find(
    rows: list[dict[str, Any]], facts: CoordinatorFacts, _ongoing: Collection[ProblemKey]
) -> Iterator[Problem]:
    """Yield one problem for all the participants that have only failed since their last commit."""
    if failing := [row for row in rows if _is_failing(row, facts)]:
        worst = max(failing, key=lambda row: row["aborted"])
        yield Problem(
            cause=Cause.PARTICIPANT_FAILING,
            status=HealthStatus.DEGRADED,
            params={
                "participants": [row["participant"] for row in failing],
                "count": worst["aborted"],
                "affected": [AffectedObject("transaction", *t) for t in worst["transactions"]],
            },
            since_ms=worst["since_ms"],
        )


def _is_failing(row: dict[str, Any], facts: CoordinatorFacts) -> bool:
    if row["timed_out"] >= thresholds.STOPPED_TIMEOUTS:
        return True
    # A participant in the caller's process, such as a sold-out counter, may well keep voting no.
    settings, name = conf.current(), row["participant"]
    is_remote = bool(settings.node_of_participant(name) or settings.http_service(name))
    is_unusual = facts.outcomes.usual_abort_share < thresholds.SPIKE_SHARE
    return is_remote and is_unusual and row["aborted"] >= thresholds.SPIKE_ABORTS
