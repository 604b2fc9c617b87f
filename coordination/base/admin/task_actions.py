"""What the actions on many tasks share, be those Django's or Celery's."""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass, field
from typing import Final

from django.utils.functional import lazy
from django.utils.text import format_lazy
from django.utils.translation import gettext, ngettext
from django.utils.translation import gettext_lazy as _

from coordination.base.admin.error_messages import describe_error
from coordination.base.admin.operator_actions import ActionAttempt, ActionInputError, ActionMessage
from coordination.exceptions import CoordinationError
from coordination.security.audit.results import ActionCounts
from coordination.translatable import Text

TASKS_MAX: Final = 10_000


@dataclass(frozen=True, slots=True, kw_only=True)
class TaskSelection:
    """The tasks that a confirmation shows. Its form posts their ids, so no other task changes."""

    ids: Sequence[str]
    groups: Sequence[tuple[str, Text, int]]
    """The task's name, the state's label and the count of each group, largest first."""
    has_more: bool
    omissions: str = ""
    """The sentences that say what a search for text has not examined."""

    @property
    def notice(self) -> str:
        """The sentence that says which tasks are left out."""
        if self.has_more:
            message = gettext("These are the oldest {count}. Repeat the action for the others.")
            return message.format(count=f"{len(self.ids):,}")
        return gettext("Only the tasks counted here are changed.")


@dataclass(frozen=True, slots=True, kw_only=True)
class TaskChange:
    """The states to which an action applies, and its texts."""

    states: tuple[str, ...]
    rule: Text
    effect: Text
    title: Text
    done: Text


@dataclass(slots=True)
class BulkOutcome:
    """What became of the tasks of one action."""

    remaining: int
    """The number of tasks that an error or the time limit left unfinished."""
    changed: list[str] = field(default_factory=list)
    skipped: int = 0
    error: CoordinationError | None = None

    @property
    def counts(self) -> ActionCounts:
        """The counts of the operator's action."""
        return ActionCounts(
            changed=len(self.changed), skipped=self.skipped, remaining=self.remaining
        )


def audit_name(ids: Sequence[str]) -> str:
    """Return the name under which the audit log records an action on these tasks."""
    return ids[0] if len(ids) == 1 else f"{len(ids)} tasks"


def posted_task_ids(attempt: ActionAttempt) -> list[str]:
    """Return the ids in the form's field `ids`. One field each would exceed Django's limit."""
    ids = list(dict.fromkeys(attempt.form.get("ids", "").split()))
    if not ids:
        raise ActionInputError(_("Select at least one row."))
    if len(ids) > TASKS_MAX:
        raise ActionInputError(format_lazy(_("Select at most {count} rows."), count=TASKS_MAX))
    if not all(map(str.isprintable, ids)):
        raise ActionInputError(_("The selection contains an invalid id. Reload the page."))
    return ids


def bulk_message(change: TaskChange, outcome: BulkOutcome) -> ActionMessage:
    """Return the message that says what an action has done."""
    return ActionMessage(lazy(_describe, str)(change, outcome), value=outcome.changed)


def _describe(change: TaskChange, outcome: BulkOutcome) -> str:
    sentences = []
    if outcome.changed:
        sentences.append(change.done.format(count=len(outcome.changed)))
    if outcome.skipped:
        skipped = ngettext("Skipped {count} task.", "Skipped {count} tasks.", outcome.skipped)
        sentences += [skipped.format(count=outcome.skipped), str(change.rule)]
    if outcome.remaining and sentences:
        remaining = ngettext(
            "Repeat the action for the remaining {count} task.",
            "Repeat the action for the remaining {count} tasks.",
            outcome.remaining,
        )
        sentences.append(remaining.format(count=outcome.remaining))
    if outcome.error:
        # "Nothing was done" would be untrue after the first batch.
        sentences.append(str(outcome.error) if outcome.changed else describe_error(outcome.error))
    return " ".join(sentences)
