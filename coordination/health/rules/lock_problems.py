"""Finds and describes deadlocks, and locks whose waiters keep timing out behind one holder."""

from collections.abc import Collection, Iterator
from typing import Any, Final

from django.utils.text import format_lazy
from django.utils.translation import gettext_lazy as _
from django.utils.translation import ngettext_lazy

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
from coordination.health.sql import sql_ago, sql_ms

TIMEOUTS_MIN: Final = 3
LASTING_MS: Final = 30_000
"""The time from the first timeout to the last. A single burst of timeouts is not a problem."""
QUIET_MS: Final = 120_000
"""The problem ends after this long without a timeout, plus twice the usual time between two.

A job that times out every ten minutes therefore keeps one incident open.
"""
QUIET_MS_MAX: Final = 2 * 86_400_000
LOCKS_MAX: Final = 20

# The rule is in the query, so that merely contended locks cannot crowd out a stuck one.
SQL: Final = f"""
SELECT r.key, r.name, r.holding, h.* FROM concord_lock_record r, LATERAL (
    SELECT owner, count, first_ms
    FROM unnest(ARRAY(SELECT jsonb_array_elements(r.holders))) AS holder,
        jsonb_to_record(holder) AS x(owner text, until timestamptz, timeouts jsonb),
        jsonb_to_record(timeouts) AS t(count int, first_ms bigint, last_ms bigint)
    WHERE x.until > statement_timestamp() AND count >= {TIMEOUTS_MIN}
        AND last_ms - first_ms >= {LASTING_MS} AND {sql_ms("statement_timestamp()")} - last_ms
            < {QUIET_MS} + 2 * (last_ms - first_ms) / greatest(count - 1, 1)
    ORDER BY count DESC LIMIT 1) AS h
WHERE r.timed_out_at > {sql_ago(QUIET_MS_MAX)} ORDER BY first_ms, key LIMIT {LOCKS_MAX}
"""  # noqa: S608 - only constants are interpolated


def _find_stuck(
    rows: list[dict[str, Any]], _facts: CoordinatorFacts, _ongoing: Collection[ProblemKey]
) -> Iterator[RawProblem]:
    """Yield a problem for each row of `SQL`."""
    for row in rows:
        yield RawProblem(
            cause=Cause.LOCK_STUCK,
            subject=row["key"],
            status=HealthStatus.DEGRADED,
            params={
                "count": row["count"],
                "owner": row["owner"],
                "holding": row["holding"],
                "affected": [AffectedObject("lock", row["key"], row["name"])],
            },
            since_ms=row["first_ms"],
        )


def _describe_stuck(key: str, params: Params) -> ProblemDescription:
    """Return the texts about the lock or semaphore with this key (`store kind name`)."""
    kind, _space, name = key.partition(" ")[2].partition(" ")
    count = params.get("count", 1)
    others = params.get("holding", 1) - 1
    owner = params.get("owner", "?") + (f" (+{others})" if others else "")
    title = _("The lock {name} is stuck")
    if kind == "semaphore":
        title = _("The semaphore {name} is stuck")
    effect = ngettext_lazy(
        "{count:,} waiter has timed out behind the holder {owner}.",
        "{count:,} waiters have timed out behind the holder {owner}.",
        count,
    )
    fix = _(
        "If the holder hangs, stop its process, or request or force the release on the lock's "
        "page. If its work takes this long, give the callers a longer wait, or let them skip it."
    )
    return ProblemDescription(
        format_lazy(title, name=name),
        format_lazy(effect, count=count, owner=owner),
        fix,
        link=PageLink(_("View lock"), "lock", key=key),
    )


def _find_deadlocks(
    facts: CoordinatorFacts, _ongoing: Collection[ProblemKey]
) -> Iterator[RawProblem]:
    return problem_if_any(Cause.DEADLOCK, facts.deadlocked)


def _describe_deadlock(_subject: str, params: Params) -> ProblemDescription:
    count = params.get("count", 1)
    title = ngettext_lazy("{count:,} lock is deadlocked", "{count:,} locks are deadlocked", count)
    return ProblemDescription(
        format_lazy(title, count=count),
        _("The holders wait for each other, and none of them has given up."),
        _("Force the release of one of the locks on its page, or stop one of the holders."),
        link=PageLink(_("View deadlocks"), "waits"),
    )


RULES: Final = RuleSet(
    find_in_coordinator=_find_deadlocks,
    causes={
        Cause.LOCK_STUCK: CauseDefinition(
            _describe_stuck, query=QueryRule(SQL, _find_stuck), needs_observer=True
        ),
        Cause.DEADLOCK: CauseDefinition(_describe_deadlock, needs_observer=True),
    },
)
