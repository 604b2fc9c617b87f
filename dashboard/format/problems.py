"""The problems found by the health check, as the pages display them, with links to their fixes."""

from __future__ import annotations

from collections.abc import Iterator
from typing import Any

from django.utils.text import format_lazy
from django.utils.translation import gettext_lazy as _
from django.utils.translation import ngettext_lazy

from coordination.health.object_findings import ObjectFinding, object_findings
from coordination.health.types import Health, HealthStatus, PageLink, Problem
from coordination.translatable import Text

from ..package import reverse_page
from .labels import HEALTH_STATES
from .links import object_url


class ProblemLink(PageLink):
    """A problem's link, with its URL.

    The WebSocket feed does not know the dashboard's URL prefix. It sends the link's fields, from
    which the browser builds the same URL as the `url` property.
    """

    @property
    def url(self) -> str:
        """The link's URL."""
        start = object_url(self.page, self.key) if self.key else reverse_page(self.page)
        return start + self.suffix


def problem_link(problem: Problem) -> ProblemLink | None:
    """Return a link to the page for fixing a health problem, or None if there is no such page.

    The operator must then fix the problem from the command line.
    """
    link = problem.link
    return None if link is None else ProblemLink(*link)


def with_symptoms(health: Health) -> Iterator[Problem]:
    """Yield every health problem and notice, each followed by the problems that it causes."""
    for problem in (*health.problems, *health.notices):
        yield problem
        yield from problem.symptoms


def shown_status(health: Health) -> str:
    """Return the key in `HEALTH_STATES`. Without evidence, the status is unknown and not ok."""
    is_unproven = health.status is HealthStatus.OK and health.awaits_evidence
    return "unknown" if is_unproven else health.status.value


def headline(health: Health) -> Text:
    """Return a one-line health summary: the status, and the worst problem or else the notices."""
    if shown_status(health) == "unknown":
        return _("Waiting for new evidence")
    if not health.problems:
        count = len(health.notices)
        notices = ngettext_lazy("OK, with {count:,} notice", "OK, with {count:,} notices", count)
        return format_lazy(notices, count=count) if count else _("No problem is known")
    label = HEALTH_STATES[health.status][0]
    return format_lazy(_("{status}: {cause}"), status=label, cause=health.problems[0].title)


def health_json(health: Health) -> dict[str, Any]:
    """Return the system's health status and problems for the WebSocket's heartbeat messages.

    The texts are lazy translations, so that each viewer can get them in their own language.
    """
    return {
        "status": shown_status(health),
        "awaits_evidence": health.awaits_evidence,
        "headline": headline(health),
        "processes_confirmed": all(health.roles.values()),
        "problems": [_problem_json(problem) for problem in health.problems],
        "notices": [_problem_json(problem) for problem in health.notices],
        "findings": [finding_json(finding) for finding in object_findings(health)],
    }


def finding_json(finding: ObjectFinding) -> dict[str, Any]:
    """Return a finding for `<object-health>`. On its object, a notice is a warning too."""
    problem, link = finding.problem, finding.problem.link
    _label, icon, hue = HEALTH_STATES["down" if problem.status is HealthStatus.DOWN else "degraded"]
    return {
        "id": f"{problem.cause} {problem.subject}",
        "scopes": [list(scope) for scope in finding.scopes],
        "label": finding.label,
        "repeats_state": finding.repeats_state,
        "icon": icon,
        "hue": hue,
        "title": problem.title,
        "effect": problem.effect,
        "fix": problem.fix,
        "command": problem.command,
        "link": None if link is None else link._asdict(),
    }


def _problem_json(problem: Problem) -> dict[str, Any]:
    link = problem.link
    return {
        "cause": problem.cause.value,
        "subject": problem.subject,
        "status": problem.status.value,
        "since": problem.since_ms,
        "title": problem.title,
        "effect": problem.effect,
        "fix": problem.fix,
        "command": problem.command,
        "affected": [each._asdict() for each in problem.affected],
        "link": None if link is None else link._asdict(),
    }
