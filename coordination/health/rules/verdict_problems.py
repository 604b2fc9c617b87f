"""Finds and describes verdicts that are violated, or that the observer does not keep up to date."""

from collections.abc import Collection, Iterator
from typing import Any, Final

from django.conf import settings
from django.utils.text import format_lazy
from django.utils.translation import gettext_lazy as _
from django.utils.translation import ngettext_lazy

from coordination import conf
from coordination.base.observer.losses.reports import cache_subject
from coordination.connections.backend_settings import cache_aliases
from coordination.health import thresholds
from coordination.health.causes import Cause, HealthStatus
from coordination.health.facts import CoordinatorFacts
from coordination.health.findings import PageLink, ProblemDescription, ProblemKey, RawProblem
from coordination.health.rules.definitions import (
    CauseDefinition,
    Params,
    QueryRule,
    RuleSet,
    problem_if_any,
)
from coordination.health.rules.text_parts import concord_command, with_error
from coordination.health.sql import sql_ago, sql_ms

SQL: Final = f"""
SELECT name, evidence->>'overdue' AS reason, {sql_ms("checked_at")} AS checked_ms,
    jsonb_path_query_array(evidence, '$.comparisons[*].store') AS stores
FROM concord_verdict
WHERE evidence->>'overdue' <> '' OR checked_at < {sql_ago(thresholds.VERDICT_MS)}"""  # noqa: S608

_OVERDUE_TITLES: Final = {
    "atomicity": _("The audit of transactions is overdue"),
    "mutual_exclusion": _("The audit of locks is overdue"),
    "counter_history": _("The audit of counters is overdue"),
    "queue_balance": _("The audit of queues is overdue"),
    "cache_staleness": _("The audit of caches is overdue"),
}

_VIOLATED_TITLES: Final = {
    "atomicity": _("Atomicity is violated"),
    "mutual_exclusion": _("Mutual exclusion is violated"),
    "counter_history": _("The history of a counter is violated"),
    "queue_balance": _("The balance of a queue is violated"),
    "cache_staleness": _("The staleness bound of a cache is violated"),
}


def _find_overdue(
    rows: list[dict[str, Any]], facts: CoordinatorFacts, _ongoing: Collection[ProblemKey]
) -> Iterator[RawProblem]:
    """Yield a problem for each verdict whose comparison is late, or whose auditor has stopped."""
    configured = {*conf.current().stores, *settings.DATABASES}
    configured |= set(map(cache_subject, cache_aliases()))
    for row in rows:
        has_stopped = facts.now_ms - row["checked_ms"] > thresholds.VERDICT_MS
        # A verdict's row stays behind when the last of its stores is removed from the settings.
        if not has_stopped or any(store in configured for store in row["stores"]):
            yield RawProblem(
                cause=Cause.VERDICT_OVERDUE,
                subject=row["name"],
                status=HealthStatus.DEGRADED,
                params={"reason": "" if has_stopped else row["reason"]},
                since_ms=row["checked_ms"] if has_stopped else None,
            )


def _describe_overdue(verdict: str, params: Params) -> ProblemDescription:
    fix = _("Read the observer's log. Restore its access to the store, or give it more CPU.")
    return ProblemDescription(
        _OVERDUE_TITLES.get(verdict, _("An audit is overdue")),
        _("The records were not compared with the store in time, so damage could go unnoticed."),
        with_error(fix, params.get("reason", "")),
        link=PageLink(_("View verdict"), "verdicts", f"{verdict}/"),
    )


def _find_violated(
    facts: CoordinatorFacts, _ongoing: Collection[ProblemKey]
) -> Iterator[RawProblem]:
    for verdict, violations in facts.violations.items():
        yield from problem_if_any(Cause.VERDICT_VIOLATED, violations, subject=verdict)


def _describe_violated(verdict: str, params: Params) -> ProblemDescription:
    count = params.get("count", 1)
    effect = ngettext_lazy(
        "{count:,} violation is not acknowledged, and your data may be inconsistent.",
        "{count:,} violations are not acknowledged, and your data may be inconsistent.",
        count,
    )
    return ProblemDescription(
        _VIOLATED_TITLES.get(verdict, _("A guarantee is violated")),
        format_lazy(effect, count=count),
        _("Read the evidence on the verdict's page, repair the data, then acknowledge it there."),
        concord_command("verify"),
        link=PageLink(_("Review violations"), "verdicts", f"{verdict}/"),
    )


RULES: Final = RuleSet(
    find_in_coordinator=_find_violated,
    causes={
        Cause.VERDICT_OVERDUE: CauseDefinition(
            _describe_overdue, query=QueryRule(SQL, _find_overdue), needs_observer=True
        ),
        Cause.VERDICT_VIOLATED: CauseDefinition(_describe_violated),
    },
)
