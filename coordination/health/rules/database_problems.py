"""Finds and describes stalled outboxes, missing grants and blocked sessions."""

from collections.abc import Iterator, Mapping, Sequence
from typing import Any, Final, NamedTuple

from django.utils.text import format_lazy
from django.utils.translation import gettext_lazy as _
from django.utils.translation import ngettext_lazy

from coordination.exceptions import QueuePaused
from coordination.health import thresholds
from coordination.health.causes import ABORT_CAUSES, GRANT_CHECK_ID, Cause, HealthStatus
from coordination.health.findings import PageLink, ProblemDescription, RawProblem
from coordination.health.rules.definitions import CauseDefinition, Params, RuleSet
from coordination.health.rules.text_parts import concord_command, with_error

Row = Mapping[str, Any]


class OutboxRows(NamedTuple):
    """The old rows that an outbox holds for one queue."""

    store: str
    queue: str
    messages: int
    since_ms: int
    error: str


def stalled_outbox(alias: str, queues: Sequence[OutboxRows]) -> Iterator[RawProblem]:
    """Yield a problem for old outbox rows, or a notice if they all wait for paused queues."""
    failing = [each for each in queues if not each.error.startswith(f"{QueuePaused.code}: ")]
    if waiting := failing or queues:
        oldest = min(waiting, key=lambda each: each.since_ms)
        yield RawProblem(
            cause=Cause.OUTBOX_STALLED,
            subject=alias,
            status=HealthStatus.DEGRADED if failing else HealthStatus.OK,
            params={
                "count": sum(each.messages for each in waiting),
                "store": oldest.store,
                "queue": oldest.queue,
                "error": oldest.error,
            },
            since_ms=oldest.since_ms,
        )


def _describe_outbox(alias: str, params: Params) -> ProblemDescription:
    count = params.get("count", 1)
    error = params.get("error", "")
    effect = ngettext_lazy(
        "{count:,} committed message is not published. The oldest is for the queue {queue}.",
        "{count:,} committed messages are not published. The oldest is for the queue {queue}.",
        count,
    )
    fix = _("Start the sweeper, which publishes them. If it is running, read its log.")
    if error:
        fix = _("Fix the cause. The sweeper then publishes them within a minute.")
    return ProblemDescription(
        format_lazy(_("Messages wait in the outbox of the database {name}"), name=alias),
        format_lazy(effect, count=count, queue=params.get("queue", "")),
        with_error(fix, error),
        "" if error else concord_command("run", "--only", "sweep"),
        link=PageLink(_("View queues"), "queues"),
    )


def missing_grants(alias: str, role: str, grants: Sequence[Sequence[str]]) -> Iterator[RawProblem]:
    """Yield a problem if there are `grants`, each of which is (privileges, kind, name)."""
    if grants:
        listed = ["{} ON {} {}".format(*each) for each in grants[: thresholds.AFFECTED_MAX]]
        yield RawProblem(
            cause=Cause.GRANT_MISSING,
            subject=alias,
            status=HealthStatus.DEGRADED,
            params={"role": role, "count": len(grants), "grants": listed},
        )


def _describe_grant(alias: str, params: Params) -> ProblemDescription:
    count = params.get("count", 1)
    role = params.get("role", "ROLE")
    effect = ngettext_lazy(
        "The role {role} lacks privileges on {count:,} object, so calls that use it fail.",
        "The role {role} lacks privileges on {count:,} objects, so calls that use them fail.",
        count,
    )
    quoted = role.replace('"', '""')
    sql = " ".join(f'GRANT {each} TO "{quoted}";' for each in params.get("grants", ()))
    return ProblemDescription(
        format_lazy(_("A grant is missing in the database {name}"), name=alias),
        format_lazy(effect, role=role, count=count),
        format_lazy(_("As the owner of the tables, run: {sql}"), sql=sql),
    )


class _Blocker(NamedTuple):
    transaction: Row
    waiters: int
    since_ms: int
    last_ms: int


class BlockerWatch:
    """Follows the transactions that block Concord's sessions, from one sample to the next.

    Concord's sessions give up after some seconds and try again, so a single wait is never long.
    Prepared transactions have no session, and are left to the rules for transactions.
    """

    def __init__(self) -> None:
        self._blockers: dict[str, _Blocker] = {}

    def __len__(self) -> int:
        return len(self._blockers)

    def update(self, waiters: Sequence[Row], transactions: Sequence[Row], now_ms: int) -> None:
        """Add a sample of the sessions that wait for a lock, and of the open transactions."""
        waits_for = {each["pid"]: each["blockers"] for each in waiters}
        waits_ms: dict[int, list[int]] = {}
        for waiter in waiters:
            if waiter["is_concords"]:
                for pid in _root_blockers(waiter["pid"], waits_for):
                    waits_ms.setdefault(pid, []).append(waiter["waited_ms"])
        before = self._blockers
        self._blockers = {}
        for each in transactions:
            known = before.get(each["id"])
            if waits := waits_ms.get(each["pid"]):
                blocked_ms = max(waits)
                age_ms = each["age_ms"] or 0
                # This lets `doctor` see a pile-up in its only sample.
                if sum(ms > thresholds.PILED_WAIT_MS for ms in waits) >= thresholds.PILED_SESSIONS:
                    blocked_ms = max(blocked_ms, age_ms)
                since_ms = known.since_ms if known else now_ms - blocked_ms
                self._blockers[each["id"]] = _Blocker(each, len(waits), since_ms, now_ms)
            elif known and now_ms - known.last_ms < thresholds.BLOCKED_MS:
                self._blockers[each["id"]] = known

    def problems(self, alias: str) -> Iterator[RawProblem]:
        """Yield a problem for the transaction that has blocked sessions the longest, if long."""
        worst = min(self._blockers.values(), key=lambda b: b.since_ms - b.last_ms, default=None)
        if worst and worst.last_ms - worst.since_ms >= thresholds.BLOCKED_MS:
            session = {key: worst.transaction[key] for key in ("pid", "user", "application")}
            yield RawProblem(
                cause=Cause.SESSIONS_BLOCKED,
                subject=alias,
                status=HealthStatus.DEGRADED,
                params=session | {"count": worst.waiters},
                since_ms=worst.since_ms,
            )


def _root_blockers(pid: int, waits_for: Mapping[int, Sequence[int]]) -> set[int]:
    reached = {pid}
    pending = [pid]
    while pending:
        new = set(waits_for.get(pending.pop(), ())) - reached
        reached |= new
        pending += new
    return reached - waits_for.keys()


def _describe_blocked(alias: str, params: Params) -> ProblemDescription:
    count = params.get("count", 1)
    pid = params.get("pid", "PID")
    effect = ngettext_lazy(
        "{count:,} session of Concord waits for a lock that session {pid} ({owner}) holds.",
        "{count:,} sessions of Concord wait for a lock that session {pid} ({owner}) holds.",
        count,
    )
    owner = ", ".join(filter(None, (params.get("user"), params.get("application"))))
    fix = _("Finish that session's transaction, or roll it back with: {sql}")
    return ProblemDescription(
        format_lazy(_("Sessions are blocked in the database {name}"), name=alias),
        format_lazy(effect, count=count, pid=pid, owner=owner),
        format_lazy(fix, sql=f"SELECT pg_terminate_backend({pid});"),
    )


RULES: Final = RuleSet(
    causes={
        Cause.OUTBOX_STALLED: CauseDefinition(
            _describe_outbox,
            # The relay waits up to a minute before it tries an outbox row again.
            recovers_slowly=True,
        ),
        Cause.GRANT_MISSING: CauseDefinition(
            _describe_grant,
            explains=ABORT_CAUSES | {Cause.VERDICT_OVERDUE},
            check_id=GRANT_CHECK_ID,
        ),
        Cause.SESSIONS_BLOCKED: CauseDefinition(
            _describe_blocked,
            explains=ABORT_CAUSES | {Cause.VERDICT_OVERDUE, Cause.OBSERVER_LAGGING},
        ),
    }
)
