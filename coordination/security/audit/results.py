"""The result of an operator action. Its message, audit log entry and exit status derive from it."""

from dataclasses import dataclass
from typing import Any, Final

from coordination.exceptions import CoordinationError, StoreUnavailable
from coordination.security.audit.actions import EntryStatus
from coordination.translatable import Text

EXIT_PROBLEM: Final = 1
EXIT_COULD_NOT_RUN: Final = 2


@dataclass(frozen=True, slots=True, kw_only=True)
class ActionCounts:
    """What became of the objects of an action."""

    changed: int = 0
    skipped: int = 0
    """The objects that the operator chose, and to which the action no longer applied."""
    remaining: int | None = 0
    """The objects that the action has not reached. None if there are some, but not how many."""

    def to_json(self) -> dict[str, int]:
        """Return the counts for the audit log, or nothing if the action left no object out."""
        if not self.skipped and self.remaining == 0:
            return {}
        counts = {"changed": self.changed, "skipped": self.skipped, "remaining": self.remaining}
        return {name: count for name, count in counts.items() if count is not None}


ONE_CHANGE: Final = ActionCounts(changed=1)
ONE_SKIPPED: Final = ActionCounts(skipped=1)


@dataclass(frozen=True, slots=True, kw_only=True)
class ActionResult:
    """How an operator action has ended."""

    status: EntryStatus
    counts: ActionCounts = ActionCounts()
    error: str = ""
    """What kept the action from its aim, in English."""
    text: Text = ""
    """The message for the operator, if a page has run the action."""
    value: Any = None
    """What the next page needs in order to show the effect before the observer has recorded it."""

    @property
    def has_failed(self) -> bool:
        """Whether an error has kept the action from its aim, wholly or in part."""
        is_error = self.status in {EntryStatus.REFUSED, EntryStatus.FAILED, EntryStatus.UNKNOWN}
        return is_error or bool(self.error)

    @property
    def is_complete(self) -> bool:
        """Whether each object is now as the operator asked."""
        is_settled = self.status in {EntryStatus.DONE, EntryStatus.NOTHING_TO_DO}
        return is_settled and not self.counts.skipped

    @property
    def exit_status(self) -> int:
        """The exit status of a command that has run the action."""
        if self.is_complete:
            return 0
        has_run = self.status in {EntryStatus.PARTLY_DONE, EntryStatus.NOTHING_TO_DO}
        return EXIT_PROBLEM if has_run else EXIT_COULD_NOT_RUN

    @property
    def summary(self) -> str:
        """The error or, without one, the status and the counts, in English."""
        counts = ", ".join(f"{count:,} {name}" for name, count in self.counts.to_json().items())
        return self.error or f"{self.status.replace('_', ' ').capitalize()}: {counts}."


def conclude(
    counts: ActionCounts | None, *, error: BaseException | None = None, problem: str = ""
) -> ActionResult:
    """Return the result of an action. One that reports no counts is never taken as done.

    Args:
        counts: what the action has reported.
        error: the exception that ended it.
        problem: why it missed its aim, if no exception says so.
    """
    if error is not None:
        return _of_error(error, counts or ActionCounts())
    if counts is None:
        return ActionResult(status=EntryStatus.UNKNOWN, error=problem)
    if counts.remaining != 0 or (counts.changed and (counts.skipped or problem)):
        status = EntryStatus.PARTLY_DONE
    elif counts.changed:
        status = EntryStatus.DONE
    elif problem:
        status = EntryStatus.REFUSED
    else:
        status = EntryStatus.NOTHING_TO_DO
    return ActionResult(status=status, counts=counts, error=problem)


def _of_error(error: BaseException, counts: ActionCounts) -> ActionResult:
    name = type(error).__name__
    if not isinstance(error, CoordinationError):
        # The message of another library's error may quote a payload.
        return ActionResult(status=EntryStatus.UNKNOWN, counts=counts, error=name)
    if error.applied is not False:
        status = EntryStatus.UNKNOWN
    elif counts.changed:
        status = EntryStatus.PARTLY_DONE
    elif isinstance(error, StoreUnavailable):
        status = EntryStatus.FAILED
    else:
        status = EntryStatus.REFUSED
    return ActionResult(status=status, counts=counts, error=f"{name}: {error}")
