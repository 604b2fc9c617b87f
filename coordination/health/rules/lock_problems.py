"""Finds and describes deadlocks, and locks whose waiters keep timing out behind one holder."""

from collections.abc import Collection, Iterator, Mapping
from typing import Any, Final

from django.utils.text import format_lazy
from django.utils.translation import gettext_lazy as _
from django.utils.translation import ngettext_lazy

from coordination.health.causes import Cause, HealthStatus
from coordination.health.core.deadlock_rules import find_deadlocked
from coordination.health.facts import CoordinatorFacts, HealthFacts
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
)
from coordination.health.rules.text_parts import name_list, with_detail
from coordination.health.sql import sql_ago, sql_ms
from coordination.health.thresholds import AFFECTED_MAX

TIMEOUTS_MIN: Final = 3
LASTING_MS: Final = 30_000
"""The time from the first timeout to the last. A single burst of timeouts is not a problem."""
QUIET_MS: Final = 120_000
"""The problem ends after this long without a timeout, plus twice the usual time between two.

A job that times out every ten minutes therefore keeps one incident open.
"""
QUIET_MS_MAX: Final = 2 * 86_400_000
LOCKS_MAX: Final = 20

IS_STUCK: Final = f"""count >= {TIMEOUTS_MIN} AND last_ms - first_ms >= {LASTING_MS}
    AND {sql_ms("statement_timestamp()")} - last_ms
        < {QUIET_MS} + 2 * (last_ms - first_ms) / greatest(count - 1, 1)"""
"""The rule, as an SQL condition, so that merely contended locks cannot crowd out a stuck one."""

SQL: Final = f"""
SELECT r.key, r.name, r.holding, h.* FROM concord_lock_record r, LATERAL (
    SELECT owner, count, first_ms
    FROM unnest(ARRAY(SELECT jsonb_array_elements(r.holders))) AS holder,
        jsonb_to_record(holder) AS x(owner text, until timestamptz, timeouts jsonb),
        jsonb_to_record(timeouts) AS t(count int, first_ms bigint, last_ms bigint)
    WHERE x.until > statement_timestamp() AND {IS_STUCK}
    ORDER BY count DESC LIMIT 1) AS h
WHERE r.timed_out_at > {sql_ago(QUIET_MS_MAX)} ORDER BY first_ms, key LIMIT {LOCKS_MAX}
"""  # noqa: S608 - only constants are interpolated


def _find_stuck(
    rows: list[dict[str, Any]], _facts: CoordinatorFacts, _ongoing: Collection[ProblemKey]
) -> Iterator[RawProblem]:
    """Yield a problem for each row of `SQL`."""
    for row in rows:
        yield _stuck_lock(row, affected=[AffectedObject("lock", row["key"], row["name"])])


def stuck_unrecorded_lock(row: Mapping[str, Any]) -> RawProblem:
    """Return the problem for a row like those of `SQL`, about a lock that has no page."""
    return _stuck_lock(row, is_unrecorded=True)


def _stuck_lock(row: Mapping[str, Any], **params: Any) -> RawProblem:
    return RawProblem(
        cause=Cause.LOCK_STUCK,
        subject=row["key"],
        status=HealthStatus.DEGRADED,
        params={"count": row["count"], "owner": row["owner"], "holding": row["holding"], **params},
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
    link: PageLink | None = PageLink(_("View lock"), "lock", key=key)
    if params.get("is_unrecorded"):
        fix = _(
            "If the holder hangs, stop its process. If its work takes this long, give the callers "
            "a longer wait, or let them skip it."
        )
        link = None
    return ProblemDescription(
        format_lazy(title, name=name), format_lazy(effect, count=count, owner=owner), fix, link=link
    )


def _find_deadlocks(
    facts: HealthFacts, coordinator: CoordinatorFacts, _ongoing: Collection[ProblemKey]
) -> Iterator[RawProblem]:
    locks = [*coordinator.contended_locks, *facts.unrecorded_locks]
    started_ms = find_deadlocked(locks, coordinator.now_ms)
    if not started_ms:
        return
    affected = sorted(
        AffectedObject("lock", lock.key, lock.name)
        for lock in coordinator.contended_locks
        if lock.key in started_ms
    )
    params = {"count": len(started_ms), "affected": tuple(affected[:AFFECTED_MAX])}
    if len(affected) < len(started_ms):  # no page shows this cycle
        deadlocked = [lock for lock in locks if lock.key in started_ms]
        owners = {holder.owner for lock in deadlocked for holder in lock.holders}
        params["locks"] = name_list(sorted({lock.name for lock in deadlocked}))
        params["owners"] = name_list(sorted(owners))
    yield RawProblem(
        cause=Cause.DEADLOCK,
        status=HealthStatus.DEGRADED,
        params=params,
        since_ms=min(started_ms.values()),
    )


def _describe_deadlock(_subject: str, params: Params) -> ProblemDescription:
    count = params.get("count", 1)
    counted = ngettext_lazy("{count:,} lock is deadlocked", "{count:,} locks are deadlocked", count)
    title = format_lazy(counted, count=count)
    effect = _("The holders wait for each other, and none of them has given up.")
    if "owners" in params:
        fix = format_lazy(_("Stop one of the holders: {owners}."), owners=params["owners"])
        return ProblemDescription(with_detail(title, params["locks"]), effect, fix)
    return ProblemDescription(
        title,
        effect,
        _("Force the release of one of the locks on its page, or stop one of the holders."),
        link=PageLink(_("View deadlocks"), "waits"),
    )


RULES: Final = RuleSet(
    find_in_work=_find_deadlocks,
    causes={
        Cause.LOCK_STUCK: CauseDefinition(
            _describe_stuck, query=QueryRule(SQL, _find_stuck), needs_observer=True
        ),
        Cause.DEADLOCK: CauseDefinition(_describe_deadlock, needs_observer=True),
    },
)
