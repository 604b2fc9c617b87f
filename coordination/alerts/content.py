"""The content of an alert: the JSON for the webhook, and the subject and body of the e-mail."""

from __future__ import annotations

from dataclasses import dataclass
from datetime import UTC, datetime
from typing import Any, Final, Literal

from django.utils.translation import gettext as _

from coordination.health.types import HealthStatus, Problem
from coordination.kernel.text_sanitizer import printable
from coordination.kernel.timestamps import in_zone

SUBJECT_CHARS_MAX: Final = 200

AlertEvent = Literal["opened", "closed", "test"]


@dataclass(frozen=True, slots=True, kw_only=True)
class Alert:
    """A notification that an incident has opened or closed.

    Its texts are built in Django's active language.
    """

    id: str
    """Identifies this alert to its receiver. The id stays the same when sending is retried."""
    event: AlertEvent
    node: str
    incident_id: int
    problem: Problem
    started_at: datetime
    ended_at: datetime | None
    dashboard_url: str | None

    @property
    def url(self) -> str | None:
        """The address of the incident's page, if the dashboard's address is known."""
        return self.dashboard_url and f"{self.dashboard_url}incidents/{self.incident_id}/"

    @property
    def summary(self) -> str:
        """The alert as one line, such as "[shop] Down: <title>", where "shop" is the service's
        name.
        """
        if self.event == "closed":
            template = _("[{node}] Resolved: {title}")
        elif self.event == "test":
            template = _("[{node}] Test alert, not a real incident: {title}")
        elif self.problem.status is HealthStatus.DOWN:
            template = _("[{node}] Down: {title}")
        else:
            template = _("[{node}] Degraded: {title}")
        line = printable(template.format(node=self.node, title=self.problem.title))
        return line if len(line) <= SUBJECT_CHARS_MAX else f"{line[: SUBJECT_CHARS_MAX - 1]}…"


def webhook_payload(alert: Alert) -> dict[str, Any]:
    """Return the JSON body of the webhook request."""
    problem = alert.problem
    return {
        "type": f"incident.{alert.event}",
        "timestamp": _iso(alert.ended_at if alert.event == "closed" else alert.started_at),
        "text": alert.summary,
        "data": {
            "id": alert.incident_id,
            "node": alert.node,
            "cause": problem.cause.value,
            "subject": problem.subject,
            "status": problem.status.value,
            "title": printable(str(problem.title)),
            "effect": printable(str(problem.effect)),
            "fix": printable(str(problem.fix)),
            "command": problem.command,
            "affected": [{"kind": each.kind, "name": each.name} for each in problem.affected],
            "started_at": _iso(alert.started_at),
            "ended_at": _iso(alert.ended_at),
            "url": alert.url,
        },
    }


def email_body(alert: Alert) -> str:
    """Return the e-mail's plain text. It says how to fix the problem only for an open incident."""
    problem = alert.problem
    facts = [_("Started: {time}").format(time=_iso(alert.started_at))]
    if alert.ended_at is None:
        command = problem.command and f"    {problem.command}"
        paragraphs = [str(problem.title), str(problem.effect), str(problem.fix), command]
    else:
        paragraphs = [_("This incident has ended: {title}").format(title=problem.title)]
        facts.append(_("Ended: {time}").format(time=_iso(alert.ended_at)))
    if problem.affected:
        names = ", ".join(each.name for each in problem.affected)
        facts.append(_("Affected: {names}").format(names=names))
    if alert.url:
        facts.append(_("Details: {url}").format(url=alert.url))
    escaped = [*map(printable, paragraphs), "\n".join(map(printable, facts))]
    return "\n\n".join(filter(None, escaped)) + "\n"


def _iso(moment: datetime | None) -> str | None:
    return None if moment is None else f"{in_zone(moment, UTC):%Y-%m-%dT%H:%M:%SZ}"
