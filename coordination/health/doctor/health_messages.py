"""Turns the problems of the health assessment into check messages."""

from collections.abc import Iterator
from contextlib import suppress
from typing import Final

from django.core.checks import CheckMessage, Warning  # noqa: A004

from coordination.connections.django_db.database import UNREACHABLE, StatementError
from coordination.exceptions import CoordinationError
from coordination.health.causes import (
    ABORT_CAUSES,
    SERVER_CAUSES,
    TRANSACTION_CAUSES,
    UNFINISHED_CAUSES,
)
from coordination.health.rules.catalog import DEFINITIONS
from coordination.health.rules.text_parts import DOCTOR_COMMAND
from coordination.health.types import Cause, Health, HealthStatus, Problem
from coordination.health.write_rejections import is_write_rejection
from coordination.transactions.diagnostics.stuck_transactions import explain_transaction, read

_OTHER_ID: Final = "concord.W149"


def check_id(problem: Problem) -> str | None:
    """Return the id of the problem's message. None if a probe reports it, or if it needs none."""
    if problem.cause in SERVER_CAUSES:
        return _OTHER_ID if is_write_rejection(problem.params["error"]) else None
    definition = DEFINITIONS[problem.cause]
    is_probed = definition.has_doctor_probe or problem.key == (Cause.VERDICT_VIOLATED, "atomicity")
    is_harmless = problem.status is HealthStatus.OK and definition.check_id is None
    if is_probed or is_harmless or problem.cause is Cause.ALL_PROCESSES_MISSING:
        return None
    return definition.check_id or _OTHER_ID


def messages(health: Health) -> Iterator[CheckMessage]:
    """Yield the warnings for the problems. One that only repeats its problem has it as `obj`."""
    # A transaction's general advice would lead away from a cause that is known.
    known_fixes = {
        symptom.key: root.fix
        for root in health.problems
        for symptom in root.symptoms
        if symptom.cause in TRANSACTION_CAUSES
    }
    for problem in (*health.problems_and_symptoms, *health.notices):
        if (check := check_id(problem)) is None:
            continue
        command = "" if problem.command in ("", DOCTOR_COMMAND) else f" Run: {problem.command}"
        hint = f"{known_fixes.get(problem.key, problem.fix)}{command}"
        if diagnoses := list(_diagnoses(problem)):
            yield from (Warning(each, hint=hint, id=check) for each in diagnoses)
        else:
            yield Warning(f"{problem.title}. {problem.effect}", hint=hint, obj=problem, id=check)


def _diagnoses(problem: Problem) -> Iterator[str]:
    with suppress(CoordinationError, StatementError, *UNREACHABLE):
        if problem.cause in ABORT_CAUSES and problem.affected:
            for latest in read([problem.affected[0].key]):
                yield f"{problem.title}. The latest reason: {' '.join(latest.reason.split())}"
        elif problem.cause in UNFINISHED_CAUSES:
            for each in (explain_transaction(one.key) for one in problem.affected):
                blocking = "".join(f" {one.sentence}." for one in each.radius)
                yield f"The transaction {each.gid} is stuck. {each.sentence}{blocking}"
