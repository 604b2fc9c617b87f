"""The states of an auditor's verdict. Pure."""

from __future__ import annotations

from enum import StrEnum


class VerdictState(StrEnum):
    """What an auditor can conclude about a guarantee. HOLDS always requires evidence."""

    HOLDS = "HOLDS"
    """A recent check covered everything that can be checked and found no violation."""
    VIOLATED = "VIOLATED"
    """There is a violation that no operator has acknowledged."""
    UNPROVEN = "UNPROVEN"
    """There is no evidence: the auditor is overdue, or could not read all that it needs."""
    CHECKING = "CHECKING"
    """The auditor is behind and catching up."""

    def after(self, age: float | None, *, period: float) -> VerdictState:
        """Return the state to display: UNPROVEN if the last check is older than two periods.

        VIOLATED never expires. `age` is the age of the last check in the unit of `period`, or None
        if there has been no check.
        """
        overdue = age is None or age > 2 * period
        return VerdictState.UNPROVEN if overdue and self is not VerdictState.VIOLATED else self
