"""Finds and describes what keeps statements from ending: a blocking session, or a slow database."""

from collections.abc import Iterator, Sequence
from typing import Any, Final

from django.utils.text import format_lazy
from django.utils.translation import gettext_lazy as _
from django.utils.translation import ngettext_lazy

from coordination.health import thresholds
from coordination.health.causes import ABORT_CAUSES, SLOW_CHECK_ID, Cause, HealthStatus
from coordination.health.core.blockers import BlockerHarm, SessionBlocker
from coordination.health.findings import PageLink, ProblemDescription, RawProblem
from coordination.health.rules.definitions import CauseDefinition, Params, RuleSet
from coordination.health.rules.holder_fixes import ending_fix
from coordination.health.rules.text_parts import name_list, with_detail
from coordination.transactions.core import prepared_names
from coordination.translatable import Text, join_sentences


def blocked_sessions(alias: str, blockers: Sequence[SessionBlocker]) -> Iterator[RawProblem]:
    """Yield a problem or a notice for the most harmful blocker.

    Concord's own prepared branches are left to the rules for transactions.
    """
    others = (blocker for blocker in blockers if not prepared_names.gid_of(blocker.holder.name))
    worst = max(others, key=lambda blocker: (blocker.harm, blocker.blocked_ms), default=None)
    if worst and worst.harm is not BlockerHarm.NONE:
        yield RawProblem(
            cause=Cause.SESSIONS_BLOCKED,
            subject=alias,
            status=HealthStatus.DEGRADED if worst.harm is BlockerHarm.CERTAIN else HealthStatus.OK,
            params=blocker_params(worst),
            since_ms=worst.since_ms,
        )


def blocker_params(blocker: SessionBlocker) -> dict[str, Any]:
    """Return the JSON values that describe a blocker."""
    holder = blocker.holder
    name = {"prepared": holder.name} if holder.is_prepared else {"pid": int(holder.name)}
    return {
        **name,
        "user": holder.user,
        "application": holder.application,
        "count": len(blocker.waiters),
        "tables": blocker.tables[: thresholds.AFFECTED_MAX],
        "in_transaction": holder.in_transaction,
        "age_ms": holder.age_ms,
        "idle_ms": holder.idle_ms,
        "blocked_ms": blocker.blocked_ms,
    }


def holder_of(params: Params) -> tuple[str, str]:
    """Return a blocker's kind and name, as `holder_fixes` takes them."""
    if "prepared" in params:
        return "prepared", params["prepared"]
    kind = "session" if params.get("in_transaction", True) else "advisory"
    return kind, str(params.get("pid", "PID"))


def describe_blocker(params: Params) -> Text:
    """Return which session keeps how many others waiting, and its age."""
    count = params.get("count", 1)
    waits = ngettext_lazy(
        "{count:,} session waits for a lock that {holder} ({owner}) holds.",
        "{count:,} sessions wait for a lock that {holder} ({owner}) holds.",
        count,
    )
    if "prepared" in params:
        holder = format_lazy(_("the prepared transaction {name}"), name=params["prepared"])
    else:
        holder = format_lazy(_("session {pid}"), pid=params.get("pid", "PID"))
    owner = ", ".join(filter(None, (params.get("user"), params.get("application")))) or "autovacuum"
    summary = format_lazy(waits, count=count, holder=holder, owner=owner)
    return join_sentences(summary, *_ages(params))


def _ages(params: Params) -> Iterator[Text]:
    if not params.get("in_transaction", True):
        yield _("It holds an advisory lock outside a transaction.")
    elif (age_ms := params.get("age_ms")) is not None:
        yield format_lazy(_("The transaction began {count:,} s ago."), count=age_ms // 1000)
    elif (blocked_ms := params.get("blocked_ms")) is not None:
        at_least = _("The transaction began at least {count:,} s ago.")
        yield format_lazy(at_least, count=blocked_ms // 1000)
    idle_s = (params.get("idle_ms") or 0) // 1000
    if idle_s and "pid" in params:
        yield format_lazy(_("The session has been idle for {count:,} s."), count=idle_s)


def _describe_blocked(alias: str, params: Params) -> ProblemDescription:
    title = format_lazy(_("Sessions are blocked in the database {name}"), name=alias)
    return ProblemDescription(
        with_detail(title, name_list(params.get("tables", ()))),
        describe_blocker(params),
        ending_fix(*holder_of(params)),
        link=PageLink(_("View waits"), "waits"),
    )


class RoundTripWatch:
    """Follows a database's round-trip time, so that a short delay is only a notice."""

    def __init__(self, alias: str, address: str) -> None:
        self._alias = alias
        self._address = address
        self._was_fast = False
        self._slow_since_ms: int | None = None

    def update(self, round_trip_ms: int, now_ms: int) -> Iterator[RawProblem]:
        """Add a sample, and yield a problem or a notice if the database is slow."""
        was_slow = self._slow_since_ms is not None
        limit_ms = thresholds.ROUND_TRIP_TO_CLEAR_MS if was_slow else thresholds.ROUND_TRIP_MS
        if round_trip_ms < limit_ms:
            self._was_fast = True
            self._slow_since_ms = None
            return
        if self._slow_since_ms is None:
            self._slow_since_ms = now_ms
        # `doctor` takes only one sample, and so has never seen the database fast.
        is_new = self._was_fast and now_ms - self._slow_since_ms < thresholds.SLOW_DATABASE_MS
        yield RawProblem(
            cause=Cause.DATABASE_SLOW,
            subject=self._alias,
            status=HealthStatus.OK if is_new else HealthStatus.DEGRADED,
            params={"address": self._address, "round_trip_ms": round_trip_ms},
            since_ms=self._slow_since_ms,
        )


def _describe_slow(alias: str, params: Params) -> ProblemDescription:
    effect = _("A round trip takes {count:,} ms, and every statement needs at least one.")
    return ProblemDescription(
        format_lazy(_("The database {name} is slow"), name=alias),
        format_lazy(effect, count=params.get("round_trip_ms", 0)),
        _("Check the server's load, the network, and any pooler or proxy in between."),
    )


_SYMPTOMS: Final = ABORT_CAUSES | {Cause.VERDICT_OVERDUE, Cause.OBSERVER_LAGGING}
RULES: Final = RuleSet(
    causes={
        Cause.SESSIONS_BLOCKED: CauseDefinition(_describe_blocked, explains=_SYMPTOMS),
        Cause.DATABASE_SLOW: CauseDefinition(
            _describe_slow, explains=_SYMPTOMS, check_id=SLOW_CHECK_ID
        ),
    }
)
