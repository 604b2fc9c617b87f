"""Formats the doctor's findings as text or JSON."""

from collections.abc import Iterator, Sequence
from dataclasses import dataclass
from typing import Any, Final

from django.core.checks import ERROR, CheckMessage

from coordination import conf
from coordination.health.doctor import Probe, ProbeFinding
from coordination.health.doctor.health_messages import check_id
from coordination.health.rules.text_parts import DOCTOR_COMMAND
from coordination.health.types import Health, HealthStatus, Problem
from coordination.kernel.text_sanitizer import printable

_INDENT: Final = " " * 6
_FINDING_LABELS: Final = {
    ProbeFinding.PRESENT: "good",
    ProbeFinding.MISSING: "warn",
    ProbeFinding.UNKNOWN: "?   ",
    ProbeFinding.NOTE: "note",
}
_STATUS_LABELS: Final = {
    HealthStatus.OK: "note",
    HealthStatus.DEGRADED: "warn",
    HealthStatus.DOWN: "down",
}


@dataclass(frozen=True, slots=True)
class DoctorFindings:
    """The results of `manage.py concord doctor`: server probes, system checks and health."""

    probes: Sequence[Probe]
    messages: Sequence[CheckMessage]
    health: Health | None
    """The result of the health check, or None if the settings are invalid."""

    @property
    def is_good(self) -> bool:
        """Whether every server responded and no check reported an error."""
        answered = all(probe.answered for probe in self.probes)
        return answered and not any(map(_is_error, self.messages))


def as_lines(findings: DoctorFindings) -> list[str]:
    """Format the report of `concord doctor` as lines of text.

    It has one line for each server and process, followed by the check messages, the system's health
    status and a summary.
    """
    names = [_display_name(probe) for probe in findings.probes]
    width = max(map(len, names), default=0)
    lines = [
        f"{_FINDING_LABELS[probe.finding] if probe.answered else 'BAD '}  {name:<{width}}  "
        + f"\n{_INDENT}".join(map(printable, probe.detail.split("\n")))
        for name, probe in zip(names, findings.probes, strict=True)
    ]
    for message in findings.messages:
        if not isinstance(message.obj, Problem):  # the health section has those
            lines += [f"{'BAD ' if _is_error(message) else 'warn'}  {message.id}: {message.msg}"]
            lines += [f"{_INDENT}{message.hint}"] if message.hint else []
    if (health := findings.health) is not None:
        lines.append(f"Health: {health.status}")
        notices = [each for each in health.notices if not conf.is_silenced(check_id(each) or "")]
        for problem in (*health.problems, *notices):
            lines += map(printable, _problem_lines(problem))
    lines.append(_summary(findings))
    return [part for line in lines for part in line.split("\n")]


def as_json(findings: DoctorFindings) -> dict[str, Any]:
    """Return the findings as one JSON document."""
    health = findings.health
    return {
        "good": findings.is_good,
        "servers": [
            {
                "name": probe.name,
                "answered": probe.answered,
                "detail": probe.detail,
                "finding": probe.finding if probe.answered else ProbeFinding.UNKNOWN,
            }
            for probe in findings.probes
        ],
        "messages": [
            {
                "id": message.id,
                "level": "error" if _is_error(message) else "warning",
                "message": message.msg,
                "hint": message.hint or "",
            }
            for message in findings.messages
        ],
        "health": health
        and {
            "status": health.status,
            "problems": [problem_json(each) for each in health.problems],
            "notices": [problem_json(each) for each in health.notices],
        },
    }


def _is_error(message: CheckMessage) -> bool:
    return message.level >= ERROR


def _display_name(probe: Probe) -> str:
    """Return the name to print for a checked server, shortening "redis redis" to "redis"."""
    backend, _, alias = probe.name.partition(" ")
    return backend if alias == backend else probe.name


def _problem_lines(problem: Problem) -> Iterator[str]:
    ids = ", ".join(sorted({check_id(each) or "" for each in (problem, *problem.symptoms)} - {""}))
    yield f"{_STATUS_LABELS[problem.status]}  {f'{ids}: ' if ids else ''}{problem.title}"
    yield f"{_INDENT}{problem.effect}"
    if transactions := [each for each in problem.affected if each.kind == "transaction"]:
        names = ", ".join(f"{each.name} ({each.key})" for each in transactions)
        yield f"{_INDENT}Affected: {names}"
    yield f"{_INDENT}{problem.fix}"
    if problem.command not in ("", DOCTOR_COMMAND):
        yield f"{_INDENT}$ {problem.command}"


def problem_json(problem: Problem) -> dict[str, Any]:
    """Return a health problem as the commands print it with `--json`."""
    return {
        "cause": problem.cause,
        "subject": problem.subject,
        "status": problem.status,
        "title": str(problem.title),
        "effect": str(problem.effect),
        "fix": str(problem.fix),
        "command": problem.command,
        "affected": [each._asdict() for each in problem.affected],
    }


def _summary(findings: DoctorFindings) -> str:
    if not findings.is_good:
        return "Problems found: see the lines marked BAD."
    if findings.health is not None and findings.health.problems:
        status = findings.health.status
        return f"Health is {status}: see the lines marked {_STATUS_LABELS[status]}."
    if findings.messages:
        return "No errors, but there are warnings."
    if {probe.finding for probe in findings.probes} & {ProbeFinding.MISSING, ProbeFinding.UNKNOWN}:
        return "No errors, but not every background process is known to be running."
    return "No problems found."
