"""Finds and describes deadlocks, and locks whose holder keeps others waiting in vain."""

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
from coordination.translatable import Text, join_sentences

TIMEOUTS_MIN: Final = 3
LASTING_MS: Final = 30_000
"""The time from the first timeout to the last. A single burst of timeouts is not a problem."""
QUIET_MS: Final = 120_000
"""The problem ends after this long without a timeout, plus twice the usual time between two.

A job that times out every ten minutes therefore keeps one incident open.
"""
QUIET_MS_MAX: Final = 2 * 86_400_000
LONG_HOLD_MS: Final = 3_600_000
"""From this age, a hold is a problem if even one caller waits, or has timed out since.

Such a timeout counts for as long again, because the queue is empty between the callers' attempts.
"""
LOCKS_MAX: Final = 20

_NOW_MS: Final = sql_ms("statement_timestamp()")
_KEEP_TIMING_OUT: Final = f"""count >= {TIMEOUTS_MIN} AND last_ms - first_ms >= {LASTING_MS}
    AND {_NOW_MS} - last_ms < {QUIET_MS} + 2 * (last_ms - first_ms) / greatest(count - 1, 1)"""
_IS_LONG: Final = f"{_NOW_MS} - held_since_ms >= {LONG_HOLD_MS}"
_TIMED_OUT_LATE: Final = f"""last_ms - held_since_ms >= {LONG_HOLD_MS}
    AND {_NOW_MS} - last_ms < {LONG_HOLD_MS} + {QUIET_MS}"""
IS_STUCK: Final = f"({_KEEP_TIMING_OUT} OR waiting > 0 AND {_IS_LONG} OR {_TIMED_OUT_LATE})"
"""The rule, as an SQL condition, so that merely contended locks cannot crowd out a stuck one."""
STUCK_COLUMNS: Final = f"""waiting, coalesce(count, 0) AS count, {_IS_LONG} AS is_long,
    coalesce(first_ms, held_since_ms + {LONG_HOLD_MS}) AS first_ms"""

# A semaphore that grants permits is only busy, so its hold counts from its latest grant.
_HELD_SINCE: Final = "CASE r.kind WHEN 'lock' THEN since ELSE max(since) OVER () END"
SQL: Final = f"""
SELECT r.key, r.name, r.holding, h.* FROM concord_lock_record r, LATERAL (
    SELECT owner, {STUCK_COLUMNS} FROM (
        SELECT x.owner, x.until, t.*, {sql_ms(_HELD_SINCE)} AS held_since_ms
        FROM unnest(ARRAY(SELECT jsonb_array_elements(r.holders))) AS holder,
            jsonb_to_record(holder)
                AS x(owner text, since timestamptz, until timestamptz, timeouts jsonb),
            jsonb_to_record(timeouts) AS t(count int, first_ms bigint, last_ms bigint)
    ) AS holders
    WHERE holders.until > statement_timestamp() AND {IS_STUCK}
    ORDER BY count DESC, held_since_ms LIMIT 1) AS h
WHERE r.kind IN ('lock', 'semaphore')
    AND (r.waiting > 0 OR r.timed_out_at > {sql_ago(QUIET_MS_MAX)})
ORDER BY first_ms, key LIMIT {LOCKS_MAX}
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
    if row["is_long"]:
        params |= {"is_long": True, "waiting": row["waiting"]}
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
    waiters = ngettext_lazy(
        "{count:,} waiter has timed out behind the holder {owner}.",
        "{count:,} waiters have timed out behind the holder {owner}.",
        count,
    )
    if not count:
        count = params.get("waiting", 1)
        waiters = ngettext_lazy(
            "{count:,} caller is waiting behind the holder {owner}.",
            "{count:,} callers are waiting behind the holder {owner}.",
            count,
        )
    effect: Text = format_lazy(waiters, count=count, owner=owner)
    fix: Text = _(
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
    if params.get("is_long"):
        effect = join_sentences(effect, _("The hold has lasted over an hour."))
        fix = join_sentences(fix, _("Processes that only wait to take over should use election()."))
    return ProblemDescription(format_lazy(title, name=name), effect, fix, link=link)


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
    if unlisted := affected[AFFECTED_MAX:]:  # their own rows must show the problem too
        params["also_affected"] = tuple(unlisted)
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
