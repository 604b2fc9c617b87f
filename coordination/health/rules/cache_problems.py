"""Finds and describes write-back caches whose changes are late or were rejected."""

from collections.abc import Collection, Iterator
from typing import Any, Final

from django.utils.text import format_lazy
from django.utils.translation import gettext_lazy as _
from django.utils.translation import ngettext_lazy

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
from coordination.health.rules.text_parts import concord_command

SQL: Final = """
SELECT key, journal->'dead' AS dead, coalesce(journal->'new_dead', '0') AS new_dead
FROM concord_cache_record
WHERE (journal->>'dead')::bigint > 0 AND seen_at > statement_timestamp() - interval '5 minutes'
ORDER BY key"""


def _find_dead_letters(
    rows: list[dict[str, Any]], _facts: CoordinatorFacts, ongoing: Collection[ProblemKey]
) -> Iterator[RawProblem]:
    """Yield a problem for each cache whose dead letters grow, and a notice for the others."""
    for row in rows:
        alias = row["key"]
        is_ongoing = (Cause.CACHE_DEAD_LETTERS, alias) in ongoing
        limit = thresholds.NEW_DEAD_LETTERS_TO_CLEAR if is_ongoing else thresholds.NEW_DEAD_LETTERS
        grows = row["new_dead"] >= limit
        affected = [AffectedObject("cache", alias, alias)]
        yield RawProblem(
            cause=Cause.CACHE_DEAD_LETTERS,
            subject=alias,
            status=HealthStatus.DEGRADED if grows else HealthStatus.OK,
            params={"count": row["dead"], "grows": grows, "affected": affected},
        )


def _describe_dead_letters(alias: str, params: Params) -> ProblemDescription:
    count = params.get("count", 1)
    title = _("The cache {name} has dead letters")
    if params.get("grows"):
        title = _("Dead letters of the cache {name} are growing")
    if "waiting" in params:  # in the alert about the incident's end
        title = ngettext_lazy(
            "Dead letters of the cache {name} have stopped growing; {count:,} still waits",
            "Dead letters of the cache {name} have stopped growing; {count:,} still wait",
            count,
        )
    effect = ngettext_lazy(
        "{count:,} acknowledged change was rejected, and is not in the database.",
        "{count:,} acknowledged changes were rejected, and are not in the database.",
        count,
    )
    return ProblemDescription(
        format_lazy(title, name=alias, count=count),
        format_lazy(effect, count=count),
        _("Read the errors on the cache's page. Fix the cause, then write those keys again."),
        link=PageLink(_("View cache"), "cache", key=alias),
    )


def _find_unflushed(
    facts: CoordinatorFacts, _ongoing: Collection[ProblemKey]
) -> Iterator[RawProblem]:
    for cache, changes in facts.unflushed.items():
        yield from problem_if_any(Cause.CACHE_UNFLUSHED, changes, subject=cache)


def _describe_unflushed(alias: str, params: Params) -> ProblemDescription:
    count = params.get("count", 1)
    effect = ngettext_lazy(
        "{count:,} change exists only in Redis.", "{count:,} changes exist only in Redis.", count
    )
    return ProblemDescription(
        format_lazy(_("Writes to the cache {name} do not reach the database"), name=alias),
        format_lazy(effect, count=count),
        _("Check the flusher's log, or flush the cache now. Do not empty or replace its Redis."),
        concord_command("flush", alias, "--once"),
        link=PageLink(_("View cache"), "cache", key=alias),
    )


RULES: Final = RuleSet(
    find_in_coordinator=_find_unflushed,
    causes={
        Cause.CACHE_DEAD_LETTERS: CauseDefinition(
            _describe_dead_letters, query=QueryRule(SQL, _find_dead_letters), needs_observer=True
        ),
        Cause.CACHE_UNFLUSHED: CauseDefinition(_describe_unflushed, needs_observer=True),
    },
)
