"""Who has finished a block's branch that stayed prepared, and which finishes have a time.

An ordinary commit writes nothing after its decision, so no database knows when its branches
finished. The coordinator's rows need a time, and take that of the decision. Such a time is only a
lower bound, and `is_placeholder` keeps readers from showing it as a fact.
"""

from dataclasses import dataclass
from datetime import datetime
from enum import StrEnum

from coordination.transactions.core.choices import BLOCK_PARTICIPANT, ActualOutcome, Form


class FinisherRole(StrEnum):
    """The kinds of finisher. A value starts the stored reason of a branch."""

    CALLER = "finished by its caller in "
    RECOVERY = "finished by recovery in "
    OPERATOR = "finished by operator "
    UNKNOWN = "still prepared at this time; its finish was not recorded"


@dataclass(frozen=True, slots=True)
class Finisher:
    """The process, as "host:pid", or the operator that has finished a branch."""

    role: FinisherRole
    name: str = ""

    @property
    def reason(self) -> str:
        """The text that is stored as the branch's reason."""
        return self.role + self.name

    @classmethod
    def from_reason(cls, reason: str) -> Finisher | None:
        """Undo `reason`. Return None for a reason of another kind."""
        for role in FinisherRole:
            if reason.startswith(role):
                return cls(role, reason.removeprefix(role))
        return None


@dataclass(frozen=True, slots=True, kw_only=True)
class LateFinish:
    """What a database has recorded of such a branch. The times are those of its clock."""

    finisher: Finisher
    prepared_us: int
    at_us: int
    """When the branch finished or, with an unknown finisher, when it was last seen prepared."""
    is_under_way: bool
    """Whether a process is about to record that it has finished the branch."""


def is_placeholder(finished_at: datetime | str | None, decided_at: datetime | str | None) -> bool:
    """Return whether a block's stored time of a finish is only a copy of its decision's."""
    return finished_at is not None and _parsed(finished_at) == _parsed(decided_at)


def is_timed(
    *,
    participant: str,
    form: str,
    actual: str | None,
    finished_at: datetime | str | None,
    decided_at: datetime | str | None,
) -> bool:
    """Return whether a branch's stored `finished_at` is more than a placeholder."""
    is_decision = form == Form.LAST and actual == ActualOutcome.COMMITTED
    if is_decision or not participant.startswith(BLOCK_PARTICIPANT):
        return True
    return not is_placeholder(finished_at, decided_at)


def _parsed(at: datetime | str | None) -> datetime | None:
    return datetime.fromisoformat(at) if isinstance(at, str) else at
