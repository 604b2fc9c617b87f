"""Finds and describes commits that mostly fail: by name, overall or with one participant."""

from collections.abc import Iterator, Sequence
from functools import partial
from typing import Any, Final
from urllib.parse import urlencode

from django.utils.text import format_lazy
from django.utils.translation import gettext_lazy as _

from coordination.health import thresholds
from coordination.health.causes import Cause, HealthStatus
from coordination.health.core import failure_rules
from coordination.health.core.commit_histories import histories_of
from coordination.health.core.failure_rules import WorkFailure, find_failure
from coordination.health.facts import CoordinatorFacts, HealthFacts
from coordination.health.findings import (
    AffectedObject,
    PageLink,
    ProblemDescription,
    RawProblem,
)
from coordination.health.rules.definitions import (
    CauseDefinition,
    Ongoing,
    Params,
    QueryRule,
    RuleSet,
)
from coordination.health.rules.text_parts import DOCTOR_COMMAND, name_list, with_detail, with_error
from coordination.health.sql import sql_ago, sql_ms
from coordination.transactions.core.endings import VOTED_NO, Ending, EndingCount, ending_of
from coordination.transactions.core.types import BLOCK_PARTICIPANT, SKIPPED_REASON, Outcome
from coordination.transactions.endings import error_lines
from coordination.translatable import Text

TRANSACTIONS_MAX: Final = 10_000
ABORTS_MAX: Final = 200
BUSY_COMMITS: Final = 5_000
"""With this many in the time that confirms a failure, the capped history may never reach it."""
_BEGUN_WITHIN_MS: Final = 3 * thresholds.OUTCOME_WINDOW_MS

# The search for a participant's last commit normally ends after a few rows. The planner expects
# only 10 rows from unnest(), which keeps it from compiling the statement with JIT.
SQL: Final = f"""
WITH recent AS MATERIALIZED (
    SELECT gid, outcome, reason, created_at, decided_at,
        decided_at >= deadline_at AS timed_out
    FROM concord_transaction WHERE created_at > {sql_ago(_BEGUN_WITHIN_MS)}
    ORDER BY created_at DESC LIMIT {TRANSACTIONS_MAX}
), failures AS MATERIALIZED (
    SELECT t.*, b.* FROM (
        SELECT * FROM recent
        WHERE outcome = 'aborted' AND decided_at > {sql_ago(thresholds.OUTCOME_WINDOW_MS)}
        ORDER BY timed_out DESC, decided_at DESC LIMIT {ABORTS_MAX}
    ) AS t, LATERAL (
        SELECT DISTINCT participant, left(reason, 1000) AS vote FROM concord_branch
        WHERE transaction_id = t.gid AND (vote = 'no' OR t.timed_out AND vote IS NULL)
            AND NOT starts_with(reason, '{SKIPPED_REASON}')
            AND NOT starts_with(participant, '{BLOCK_PARTICIPANT}')) AS b
), suspects AS MATERIALIZED (
    SELECT participant, (SELECT created_at FROM concord_transaction WHERE gid = (
        SELECT c.gid FROM unnest(ARRAY(SELECT gid FROM recent WHERE outcome = 'committed')) c(gid)
        WHERE EXISTS (SELECT FROM concord_branch b
            WHERE b.transaction_id = c.gid AND b.participant = f.participant OFFSET 0)
        LIMIT 1)) AS committed_at
    FROM failures f GROUP BY participant HAVING count(*) >= {failure_rules.SILENCES_MIN}
    ORDER BY count(*) DESC LIMIT {thresholds.AFFECTED_MAX}
)
SELECT participant, gid, left(reason, 1000) AS reason, vote, timed_out,
    {sql_ms("decided_at")} AS decided_ms
FROM failures JOIN suspects USING (participant)
WHERE created_at > coalesce(committed_at, '-infinity')
    AND coalesce(committed_at, '-infinity') < {sql_ago(failure_rules.NO_SUCCESS_MS)}
"""  # noqa: S608

_CHECK_ID: Final = "concord.W142"


def _find(
    facts: HealthFacts, coordinator: CoordinatorFacts, ongoing: Ongoing
) -> Iterator[RawProblem]:
    endings = facts.commits
    if coordinator.observer.is_stale:  # blocks report their own failures, but not their successes
        endings = [group for group in endings if group.last_gid]
    if not any(group.ending is Ending.FAILED for group in endings):
        return
    now_ms = coordinator.now_ms
    had_stopped = (Cause.COMMITS_STOPPED, "") in ongoing
    is_ongoing = had_stopped or (Cause.ABORTS_SPIKING, "") in ongoing
    failure = find_failure(histories_of(endings), now_ms=now_ms, is_ongoing=is_ongoing)
    if failure is None:
        return
    lately = [group.count for group in endings if now_ms - group.last_ms < failure_rules.CONFIRM_MS]
    if not failure.is_confirmed and sum(lately) < BUSY_COMMITS:
        cause = Cause.ABORTS_SPIKING
        status = HealthStatus.OK
    elif failure.is_stopped:
        cause = Cause.COMMITS_STOPPED
        status = HealthStatus.DOWN
    else:
        # A recovery stays in its incident, instead of opening a second one.
        cause = Cause.COMMITS_STOPPED if had_stopped else Cause.ABORTS_SPIKING
        status = HealthStatus.DEGRADED
    has_workers = bool(facts.needs.participant_nodes or facts.needs.peers)
    yield _problem(cause, status, failure, endings, has_workers=has_workers)


def _find_participants(
    rows: list[dict[str, Any]], facts: CoordinatorFacts, _ongoing: Ongoing
) -> Iterator[RawProblem]:
    """Check the aborts since each participant's last commit, whatever their transactions' names."""
    endings = [_participant_ending(row) for row in rows]
    failure = find_failure(histories_of(endings), now_ms=facts.now_ms, is_ongoing=False)
    # The capped rows may not reach back far enough for a confirmation.
    if failure and failure.is_stopped and (failure.is_confirmed or len(rows) >= ABORTS_MAX // 2):
        yield _problem(Cause.PARTICIPANT_FAILING, HealthStatus.DEGRADED, failure, endings)


def _participant_ending(row: dict[str, Any]) -> EndingCount:
    participant = row["participant"]
    reason = f"{participant}{VOTED_NO}: {row['vote']}" if row["vote"] else row["reason"]
    return EndingCount(
        name=participant,
        ending=ending_of(Outcome.ABORTED, reason, timed_out=row["timed_out"]),
        error=error_lines.of_reason(reason),
        last_ms=row["decided_ms"],
        last_gid=row["gid"],
        timed_out=int(row["timed_out"]),
    )


def _problem(
    cause: Cause,
    status: HealthStatus,
    failure: WorkFailure,
    endings: Sequence[EndingCount],
    *,
    has_workers: bool = False,
) -> RawProblem:
    names = failure.names[: thresholds.AFFECTED_MAX]
    affected = [
        AffectedObject("transaction", group.last_gid, group.name)
        for group in sorted(endings, key=lambda group: -group.last_ms)
        if group.ending is Ending.FAILED and group.last_gid and group.name in names
    ]
    params = {
        "participants" if cause is Cause.PARTICIPANT_FAILING else "names": names,
        "error": failure.error,
        "has_timeouts": any(group.timed_out for group in endings if group.error == failure.error),
        "has_workers": has_workers,
        "count": failure.failed,
        "attempts": failure.attempts,
        "affected": affected[: thresholds.AFFECTED_MAX],
    }
    return RawProblem(
        cause=cause,
        status=status,
        params=params,
        since_ms=failure.since_ms,
        evidence_ms=failure.evidence_ms,
    )


def _fix(params: Params) -> Text:
    if not params.get("has_timeouts"):
        return _("Read their errors and fix the cause.")
    if params.get("has_workers"):
        return _("They time out. Add workers, or finish the transactions that block them.")
    return _("They time out. Find the slow step, or finish the transactions that block them.")


def _describe(title: Text, _subject: str, params: Params) -> ProblemDescription:
    names = params.get("names", ())
    failed = params.get("count", 1)
    effect = format_lazy(
        _("{failed:,} of the last {attempts:,} attempts have failed."),
        failed=failed,
        attempts=params.get("attempts", failed),
    )
    query = {"range": "15m"} | ({"name": names[0]} if len(names) == 1 else {})
    return ProblemDescription(
        with_detail(title, name_list(names)),
        with_error(effect, params.get("error", "")),
        _fix(params),
        DOCTOR_COMMAND,
        link=PageLink(_("View failed commits"), "commit-summary", f"?{urlencode(query)}"),
    )


def _describe_participants(subject: str, params: Params) -> ProblemDescription:
    names = name_list(params.get("participants", ()))
    title = format_lazy(_("Every transaction with {names} aborts"), names=names)
    return _describe(title, subject, params)


RULES: Final = RuleSet(
    find_in_work=_find,
    causes={
        Cause.COMMITS_STOPPED: CauseDefinition(
            partial(_describe, _("Commits have stopped")), recovers_slowly=True, check_id=_CHECK_ID
        ),
        Cause.ABORTS_SPIKING: CauseDefinition(
            partial(_describe, _("Commits are failing")), recovers_slowly=True, check_id=_CHECK_ID
        ),
        Cause.PARTICIPANT_FAILING: CauseDefinition(
            _describe_participants,
            query=QueryRule(SQL, _find_participants),
            recovers_slowly=True,
            check_id=_CHECK_ID,
        ),
    },
)
