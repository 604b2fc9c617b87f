"""Finds and describes stalled outboxes and missing grants."""

from collections.abc import Iterator, Sequence
from typing import Final, NamedTuple

from django.utils.text import format_lazy
from django.utils.translation import gettext_lazy as _
from django.utils.translation import ngettext_lazy

from coordination.exceptions import QueuePaused
from coordination.health import thresholds
from coordination.health.causes import ABORT_CAUSES, GRANT_CHECK_ID, Cause, HealthStatus
from coordination.health.findings import PageLink, ProblemDescription, RawProblem
from coordination.health.rules import celery_problems, follow_up_problems
from coordination.health.rules.definitions import CauseDefinition, Params, RuleSet
from coordination.health.rules.text_parts import concord_command, with_error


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
    if "celery_database" in params:
        return celery_problems.describe_outbox(params)
    if follow_up_problems.FOLLOWS in params:
        return follow_up_problems.describe(alias, params)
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
    }
)
