"""Finds and describes modules whose periodic tasks or consumers are not loaded."""

from collections.abc import Iterable, Iterator
from typing import Final

from django.utils.text import format_lazy
from django.utils.translation import gettext_lazy as _

from coordination.health.causes import Cause, HealthStatus
from coordination.health.facts import HealthFacts
from coordination.health.findings import ProblemDescription, RawProblem
from coordination.health.rules.definitions import CauseDefinition, Params, RuleSet
from coordination.health.rules.text_parts import with_error
from coordination.workers.heartbeats.types import SkippedModule
from coordination.workers.supervisor.skipped_modules import CHECK_ID


def _find(facts: HealthFacts) -> Iterator[RawProblem]:
    """Yield the problems that the sweepers report. A web process imports other modules."""
    running = [last.report for last in facts.heartbeats or () if not last.is_silent]
    return problems_of(skipped for report in running for skipped in report.skipped_modules)


def problems_of(modules: Iterable[SkippedModule]) -> Iterator[RawProblem]:
    """Yield a problem for each module, or a notice if it may not be meant for Concord."""
    for skipped in {skipped.module: skipped for skipped in modules}.values():
        yield RawProblem(
            cause=Cause.MODULE_SKIPPED,
            subject=skipped.module,
            status=HealthStatus.DEGRADED if skipped.is_certain else HealthStatus.OK,
            params={"error": skipped.error, "entry": skipped.entry},
        )


def _describe(module: str, params: Params) -> ProblemDescription:
    effect = _("The background work that it declares does not run.")
    if params.get("error"):
        return ProblemDescription(
            format_lazy(_("The module {name} cannot be imported"), name=module),
            with_error(effect, params["error"]),
            _("Fix the error, and restart the background processes."),
        )
    fix = _("Import it in an app's {entry} module, and restart the background processes.")
    return ProblemDescription(
        format_lazy(_("The background processes do not import {name}"), name=module),
        effect,
        format_lazy(fix, entry=params.get("entry", "tasks")),
    )


RULES: Final = RuleSet(
    find=_find, causes={Cause.MODULE_SKIPPED: CauseDefinition(_describe, check_id=CHECK_ID)}
)
