"""Describes the databases in ATOMIC_DATABASES that cannot share a commit."""

import shlex
from collections.abc import Iterable, Iterator
from typing import Final

from django.utils.text import format_lazy
from django.utils.translation import gettext_lazy as _

from coordination import conf
from coordination.health.causes import ABORT_CAUSES, Cause, HealthStatus
from coordination.health.findings import PageLink, ProblemDescription, RawProblem
from coordination.health.rules.definitions import CauseDefinition, Params, RuleSet
from coordination.health.rules.text_parts import DOCTOR_COMMAND
from coordination.kernel.commit_obstacles import CommitObstacle, Reason
from coordination.kernel.server_advice import PREPARED_MIN

# The other obstacles are errors in the settings, with which no command starts.
_CHECK_IDS: Final = {
    Reason.COORDINATOR: "concord.E292",
    Reason.CANNOT_PREPARE: "concord.E292",
    Reason.MISSING_TABLES: "concord.E293",
}


def problems_of(obstacles: Iterable[CommitObstacle]) -> Iterator[RawProblem]:
    """Yield a problem for each obstacle whose check is not silenced."""
    for obstacle in obstacles:
        check_id = _CHECK_IDS.get(obstacle.reason)
        if check_id is None or conf.is_silenced(check_id):
            continue
        disabled = [database for database in obstacle.databases if database.prepared_max == 0]
        yield RawProblem(
            cause=Cause.COMMIT_UNSUPPORTED,
            subject=(disabled or obstacle.databases)[-1].alias,
            status=HealthStatus.DOWN,
            params={
                "lacks_tables": obstacle.reason is Reason.MISSING_TABLES,
                "is_prepare_disabled": bool(disabled),
            },
        )


def _describe(alias: str, params: Params) -> ProblemDescription:
    command = DOCTOR_COMMAND
    if params.get("lacks_tables"):
        fix = _("It lacks Concord's tables. Migrate it.")
        command = shlex.join(["python", "manage.py", "migrate", f"--database={alias}"])
    elif params.get("is_prepare_disabled"):
        advice = _("Run “{statement}” there as a superuser, and restart PostgreSQL.")
        statement = f"ALTER SYSTEM SET max_prepared_transactions = {PREPARED_MIN};"
        fix = format_lazy(advice, statement=statement)
    else:
        fix = _("It cannot prepare a transaction. The doctor names the setting to change.")
    return ProblemDescription(
        format_lazy(_("The database {alias} cannot share a commit"), alias=alias),
        _("An atomic() block that writes to it and to another listed database is rolled back."),
        fix,
        command,
        link=PageLink(_("View commit summary"), "commit-summary", "?range=15m"),
    )


RULES: Final = RuleSet(
    causes={
        Cause.COMMIT_UNSUPPORTED: CauseDefinition(
            _describe, explains=ABORT_CAUSES | {Cause.VERDICT_OVERDUE}, has_doctor_probe=True
        )
    }
)
