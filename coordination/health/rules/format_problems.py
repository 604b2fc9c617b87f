"""Finds and describes a history that a newer release has stored in its own format."""

from collections.abc import Iterator
from typing import Any, Final

from django.utils.translation import gettext_lazy as _

from coordination.base.observer.stored_format import READABLE_FORMAT, STANDBY_CURSOR, STORED_FORMAT
from coordination.health.causes import Cause, HealthStatus
from coordination.health.facts import CoordinatorFacts
from coordination.health.findings import ProblemDescription, RawProblem
from coordination.health.rules.definitions import (
    CauseDefinition,
    Ongoing,
    Params,
    QueryRule,
    RuleSet,
)
from coordination.health.sql import sql_ago
from coordination.workers.heartbeats.types import SILENT_MS

SQL: Final = f"""
SELECT EXISTS (SELECT FROM concord_cursor
    WHERE name = '{STANDBY_CURSOR}' AND updated_at > {sql_ago(SILENT_MS)}) AS is_unread
WHERE {STORED_FORMAT} > {READABLE_FORMAT}"""  # noqa: S608


def _find(
    rows: list[dict[str, Any]], _facts: CoordinatorFacts, _ongoing: Ongoing
) -> Iterator[RawProblem]:
    """Yield a problem if only older observers run. During an upgrade, yield a notice."""
    status = HealthStatus.DEGRADED if rows[0]["is_unread"] else HealthStatus.OK
    yield RawProblem(cause=Cause.NEWER_FORMAT, status=status)


def _describe(_subject: str, _params: Params) -> ProblemDescription:
    return ProblemDescription(
        _("The history has a newer format"),
        _("Observers of this release audit nothing, and its pages may lack records."),
        _("Deploy the newer release everywhere, or use it to reverse its migrations."),
    )


RULES: Final = RuleSet(
    causes={
        Cause.NEWER_FORMAT: CauseDefinition(
            _describe,
            query=QueryRule(SQL, _find),
            explains={Cause.OBSERVER_MISSING, Cause.OBSERVER_LAGGING, Cause.VERDICT_OVERDUE},
        )
    }
)
