"""A task's progress, as its bar shows it."""

from __future__ import annotations

from dataclasses import dataclass
from fractions import Fraction

from coordination.django_tasks import progress
from coordination.django_tasks.operator.arguments import read_secrets
from coordination.django_tasks.tables import TaskRow
from coordination.security.quoted_secrets import Secrets
from coordination.security.redaction import redact_text


@dataclass(frozen=True, slots=True, kw_only=True)
class ProgressBar:
    """A task's last report. The amounts are text, because a script would round large numbers."""

    done: str
    total: str | None
    percent: int | None
    note: str
    """With its secrets masked."""


def progress_bar(stored: TaskRow, secrets: Secrets | None = None) -> ProgressBar | None:
    """Return the bar of a task that has reported its progress. It reads missing `secrets`."""
    if (report := progress.of_row(stored)) is None:
        return None
    if secrets is None and report.note:
        secrets = read_secrets([stored.pk], using=str(stored._state.db)).get(stored.pk)
    note = "" if secrets is None else secrets.mask(report.note)
    return bar_of(report.done, report.total, note)


def bar_of(done: float, total: float | None, note: str = "") -> ProgressBar:
    """Return the bar for an amount of work."""
    return ProgressBar(
        done=_amount(done),
        total=None if total is None else _amount(total),
        percent=None if total is None else _percent(done, total),
        note=redact_text(note),
    )


def _amount(value: float) -> str:
    if isinstance(value, int):
        return f"{value:,}"
    return f"{value:,.2f}".rstrip("0").removesuffix(".")


def _percent(done: float, total: float) -> int:
    """Round down, so that only a complete task shows 100."""
    if done >= total:
        return 100
    return 100 * Fraction(str(done)) // Fraction(str(total))  # as a float, 100 * 0.29 is below 29
