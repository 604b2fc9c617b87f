"""The possible conclusions (verdicts) of an auditor about whether a guarantee holds. No I/O."""

from __future__ import annotations

from enum import StrEnum


class VerdictState(StrEnum):
    """An auditor's conclusion about a guarantee.

    Finding no violation is not enough for HOLDS: the auditor must have checked recent activity.
    """

    HOLDS = "HOLDS"
    """A recent check covered everything that can be checked and found no violation."""
    VIOLATED = "VIOLATED"
    """There is a violation that no operator has acknowledged."""
    UNPROVEN = "UNPROVEN"
    """The guarantee is unverified: the auditor is overdue, or lacks the data to check it."""
    CHECKING = "CHECKING"
    """The auditor is behind and catching up."""

    def after(self, age: float | None, *, period: float) -> VerdictState:
        """Return the state to display, given that the auditor's last check was `age` ago.

        The result is UNPROVEN if `age` is more than twice the audit `period`, or is None because
        there has been no check. VIOLATED is always returned unchanged. `age` and `period` have the
        same unit.
        """
        overdue = age is None or age > 2 * period
        return VerdictState.UNPROVEN if overdue and self is not VerdictState.VIOLATED else self
