"""Finds and describes prepared branches that have no transaction."""

from collections.abc import Collection, Iterator
from typing import Any, Final

from django.utils.text import format_lazy
from django.utils.translation import gettext_lazy as _
from django.utils.translation import ngettext_lazy

from coordination.health.causes import Cause, HealthStatus
from coordination.health.facts import CoordinatorFacts
from coordination.health.findings import PageLink, ProblemDescription, ProblemKey, RawProblem
from coordination.health.rules.definitions import CauseDefinition, Params, QueryRule, RuleSet
from coordination.health.rules.text_parts import concord_command

SQL: Final = """
SELECT d.key AS alias, sum((d.value->>'count')::int) AS count,
    min((d.value->>'since_ms')::bigint) AS since_ms, min(d.value->>'gid') AS gid
FROM concord_verdict v, jsonb_each(v.evidence->'orphans') AS node, jsonb_each(node.value) AS d
WHERE v.name = 'atomicity' GROUP BY d.key"""
"""Reads what the atomicity auditor of each node last saw in each database."""


def _find(
    rows: list[dict[str, Any]], _facts: CoordinatorFacts, _ongoing: Collection[ProblemKey]
) -> Iterator[RawProblem]:
    """Yield the problems that the rows of `SQL` show."""
    for row in rows:
        yield RawProblem(
            cause=Cause.ORPHAN_BRANCH,
            subject=row["alias"],
            status=HealthStatus.DEGRADED,
            params={"count": row["count"], "gid": row["gid"]},
            since_ms=row["since_ms"],
        )


def _describe_orphans(alias: str, params: Params) -> ProblemDescription:
    count = params.get("count", 1)
    title = ngettext_lazy(
        "{count:,} prepared branch in database {alias} has no transaction",
        "{count:,} prepared branches in database {alias} have no transaction",
        count,
    )
    effect = _(
        "The coordinator has no record of {gid}, as after a restore or a failover. Such a branch "
        "keeps its row locks and blocks vacuum until an operator finishes it."
    )
    return ProblemDescription(
        format_lazy(title, count=count, alias=alias),
        format_lazy(effect, gid=params.get("gid", "-")),
        _("Finish each branch in the same way as the other branches of its transaction."),
        concord_command("resolve", "--orphan", "--reason", "..."),
        link=PageLink(_("View verdict"), "verdicts", "atomicity/"),
    )


RULES: Final = RuleSet(
    causes={
        Cause.ORPHAN_BRANCH: CauseDefinition(
            _describe_orphans, query=QueryRule(SQL, _find), has_doctor_probe=True
        )
    }
)
