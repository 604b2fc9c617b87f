"""Finds and describes transactions that keep aborting, overall or with one participant."""

from collections.abc import Collection, Iterator
from typing import Any, Final

from django.utils.text import format_lazy
from django.utils.translation import gettext_lazy as _
from django.utils.translation import ngettext_lazy

from coordination import conf
from coordination.health import thresholds
from coordination.health.causes import Cause, HealthStatus
from coordination.health.facts import CoordinatorFacts
from coordination.health.findings import (
    AffectedObject,
    PageLink,
    ProblemDescription,
    ProblemKey,
    RawProblem,
)
from coordination.health.rules.definitions import (
    CauseDefinition,
    Params,
    QueryRule,
    RuleSet,
    problem_if_any,
)
from coordination.health.rules.text_parts import DOCTOR_COMMAND
from coordination.health.sql import sql_ago, sql_ms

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

_ABORTS_FIX: Final = _(
    "Read why the affected transactions aborted. If they timed out, add workers or finish the "
    "transactions that block them."
)
_ABORTED_LINK: Final = PageLink(_("View aborted transactions"), "transactions", "?q=state:aborted")
_CHECK_ID: Final = "concord.W142"


def _find_aborts(facts: CoordinatorFacts, ongoing: Collection[ProblemKey]) -> Iterator[RawProblem]:
    """Yield a problem if transactions have stopped committing, or if aborts are spiking.

    A participant that votes no can be normal, so aborts are compared with the usual abort rate.
    Timeouts are never normal, so they count regardless of that rate.
    """
    outcomes = facts.outcomes
    usual = outcomes.usual_abort_share
    streak = outcomes.streak
    aborted = outcomes.aborted
    commits = facts.now_ms - (outcomes.last_commit_ms or 0) < thresholds.NO_COMMIT_MS
    all_time_out = outcomes.streak_timed_out >= thresholds.STOPPED_TIMEOUTS
    all_abort = streak.count >= thresholds.STOPPED_ABORTS and usual < thresholds.SPIKE_SHARE
    if not commits and (all_time_out or all_abort):
        yield from problem_if_any(Cause.COMMITS_STOPPED, streak, status=HealthStatus.DOWN)
    elif aborted.count >= thresholds.SPIKE_ABORTS:
        is_ongoing = (Cause.ABORTS_SPIKING, "") in ongoing
        limit = thresholds.SPIKE_SHARE_TO_CLEAR if is_ongoing else thresholds.SPIKE_SHARE
        decided = aborted.count + outcomes.committed
        share = aborted.count / decided
        if share >= max(limit, 2 * usual) or outcomes.timed_out / decided >= limit:
            yield from problem_if_any(Cause.ABORTS_SPIKING, aborted, percent=round(100 * share))


def _describe_commits_stopped(_subject: str, params: Params) -> ProblemDescription:
    count = params.get("count", 1)
    effect = ngettext_lazy(
        "The last {count:,} transaction aborted.", "The last {count:,} transactions aborted.", count
    )
    return ProblemDescription(
        _("Commits have stopped"),
        format_lazy(effect, count=count),
        _ABORTS_FIX,
        DOCTOR_COMMAND,
        link=PageLink(_("View transactions"), "transactions"),
    )


def _describe_spike(_subject: str, params: Params) -> ProblemDescription:
    effect = _("{percent} percent of the recent transactions aborted.")
    return ProblemDescription(
        _("Aborts have spiked"),
        format_lazy(effect, percent=params.get("percent", 50)),
        _ABORTS_FIX,
        DOCTOR_COMMAND,
        link=_ABORTED_LINK,
    )


def _find_participants(
    rows: list[dict[str, Any]], facts: CoordinatorFacts, _ongoing: Collection[ProblemKey]
) -> Iterator[RawProblem]:
    """Yield one problem for all the participants that have only failed since their last commit."""
    if failing := [row for row in rows if _is_failing(row, facts)]:
        worst = max(failing, key=lambda row: row["aborted"])
        yield RawProblem(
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
    settings = conf.current()
    name = row["participant"]
    is_remote = bool(settings.node_of_participant(name) or settings.http_service(name))
    is_unusual = facts.outcomes.usual_abort_share < thresholds.SPIKE_SHARE
    return is_remote and is_unusual and row["aborted"] >= thresholds.SPIKE_ABORTS


def _describe_participants(_subject: str, params: Params) -> ProblemDescription:
    names = ", ".join(params.get("participants", ()))
    title = format_lazy(_("Every transaction with {names} aborts"), names=names)
    return _describe_commits_stopped("", params)._replace(title=title, link=_ABORTED_LINK)


RULES: Final = RuleSet(
    find_in_coordinator=_find_aborts,
    causes={
        Cause.COMMITS_STOPPED: CauseDefinition(
            _describe_commits_stopped, recovers_slowly=True, check_id=_CHECK_ID
        ),
        Cause.ABORTS_SPIKING: CauseDefinition(
            _describe_spike, recovers_slowly=True, check_id=_CHECK_ID
        ),
        Cause.PARTICIPANT_FAILING: CauseDefinition(
            _describe_participants,
            query=QueryRule(SQL, _find_participants),
            recovers_slowly=True,
            check_id=_CHECK_ID,
        ),
    },
)
