"""What its own databases show of a commit that one of them decides, and what follows from that."""

from dataclasses import dataclass
from enum import Enum, auto

from coordination.transactions.core.types import Outcome, TransactionStatus


class PartState(Enum):
    """What one written database shows."""

    PREPARED = auto()
    RECORDED = auto()
    EMPTY = auto()
    UNCONFIRMED = auto()
    """The decider has a decision that its synchronous standbys may lack."""
    UNREADABLE = auto()
    REPLACED = auto()
    """The alias is gone, or leads to another database, which has no record."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Part:
    """One written database."""

    seq: int
    alias: str
    state: PartState
    outcome: Outcome | None = None
    prepared_as: str = ""
    error: str = ""


@dataclass(frozen=True, slots=True, kw_only=True)
class LiveCommit:
    """A commit as it is now. The decider's part comes first, and was read first."""

    gid: str
    name: str
    reason: str
    limit_ms: int
    age_ms: int
    parts: tuple[Part, ...]
    recorded: Outcome | None
    """The outcome in any record that was seen before the parts were read."""

    @property
    def decider(self) -> Part:
        """The part whose record is the decision."""
        return self.parts[0]

    @property
    def outcome(self) -> Outcome | None:
        """The outcome, if a durable record shows it."""
        if self.decider.outcome is not None:
            return self.decider.outcome
        if self.decider.state is PartState.EMPTY:  # a later record may be of a later decision
            return self.recorded
        if any(part.outcome is Outcome.COMMITTED for part in self.parts):
            return Outcome.COMMITTED
        return self.recorded if self.decider.state is PartState.REPLACED else None

    @property
    def prepared(self) -> list[Part]:
        """The parts that are known to hold locks."""
        return self._parts_in(PartState.PREPARED)

    @property
    def pending(self) -> list[Part]:
        """The parts that may have yet to commit or roll back."""
        if self.outcome is None:
            return list(self.parts)
        waiting = self._parts_in(PartState.PREPARED, PartState.UNREADABLE)
        return [part for part in waiting if part is not self.decider]

    @property
    def has_ended(self) -> bool:
        """Whether no database has anything left to do."""
        return not self.pending

    @property
    def lost(self) -> list[Part]:
        """The parts whose database is gone, or lacks the writes that it committed."""
        if self.outcome is Outcome.COMMITTED:
            return self._parts_in(PartState.REPLACED, PartState.EMPTY)
        is_needed = self.outcome is None or bool(self.prepared)
        return [self.decider] if is_needed and self.decider.state is PartState.REPLACED else []

    @property
    def in_the_way(self) -> list[Part]:
        """The parts whose databases can keep recovery from finishing the commit."""
        parts = self.lost + self._parts_in(PartState.UNREADABLE, PartState.UNCONFIRMED)
        return sorted(parts, key=lambda part: part.seq)

    @property
    def status(self) -> TransactionStatus:
        """The status that the coordinator would report."""
        return TransactionStatus(
            outcome=self.outcome,
            reason=self.reason,
            unfinished=len(self.pending),
            ended=self.has_ended,
        )

    def is_stuck(self, *, stuck_ms: int, late_ms: int) -> bool:
        """Return whether it is decided for `stuck_ms`, or undecided `late_ms` after its limit."""
        allowed_ms = self.limit_ms + late_ms if self.outcome is None else stuck_ms
        return not self.has_ended and self.age_ms >= allowed_ms

    def why_not_forced(self, requested: Outcome) -> str | None:
        """Return why an operator may not finish the branches without the decider, or None."""
        visible = self.outcome or self.recorded
        if visible not in (None, requested):
            return f"a record shows that it was {visible}"
        is_decider_down = self.decider.state is PartState.UNREADABLE
        if is_decider_down and self.outcome is None:
            return (
                f"database {self.decider.alias!r} cannot be read, and may hold the opposite "
                "decision. Bring that database back or, if it is gone for good, point its alias "
                "at the replacement"
            )
        if not self.lost and not is_decider_down:
            return (
                f"it is not an orphan, because database {self.decider.alias!r} decides it. "
                "Use resolve(), or leave out --orphan"
            )
        for part in self.parts[1:]:
            if part.state is PartState.UNREADABLE:
                return (
                    f"its part in database {part.alias!r} cannot be read. Bring that database "
                    "back or, if it is gone for good, point its alias at the replacement"
                )
        return None

    def _parts_in(self, *states: PartState) -> list[Part]:
        return [part for part in self.parts if part.state in states]
