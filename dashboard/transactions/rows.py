"""Immutable rows that describe a transaction, built from its record or from a feed message.

Timestamps are integer milliseconds since the epoch.
"""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import asdict, dataclass
from enum import StrEnum
from typing import Any, Final

from django.utils.functional import lazy
from django.utils.translation import gettext_lazy, pgettext_lazy

from coordination import conf
from coordination.security.redaction import MASK, redact_text
from coordination.transactions.core.late_finishes import Finisher, FinisherRole, is_placeholder
from coordination.translatable import Text

from ..format import labels
from ..format.timestamps import epoch_ms, epoch_us
from ..limits import IN_DOUBT_AFTER_MS
from ..lists.filters import FilterGrammar, FilterTerm, TimeSource
from ..lists.globs import matches_any_glob
from .branch_rows import TransactionBranchRow
from .summaries import is_interrupted, summarize

_summarize_lazily: Final = lazy(summarize, str)


class TransactionDisplayState(StrEnum):
    """The state that the pages display for a transaction."""

    VOTING = "voting"
    IN_DOUBT = "in_doubt"
    """A branch has been prepared for more than a second, and the transaction still has no
    outcome.
    """
    APPLYING = "applying"
    UNDOING = "undoing"
    COMMITTED = "committed"
    ABORTED = "aborted"
    HEURISTIC = "heuristic"


TRANSACTION_STATES: Final = tuple(state.value for state in TransactionDisplayState)
TRANSACTION_GRAMMAR: Final = FilterGrammar(
    keys=("state", "name", "protocol", "outcome", "participant", "node", "age", "window"),
    choices={"state": TRANSACTION_STATES, "outcome": ("committed", "aborted", "none")},
    labels={
        "state": labels.state_labels(labels.TRANSACTION_STATES),
        "outcome": {
            "committed": pgettext_lazy("outcome", "commit"),
            "aborted": pgettext_lazy("outcome", "abort"),
            "none": gettext_lazy("none yet"),
        },
    },
    aliases={"duration": "age"},
    time=TimeSource(column="begun_at", attribute="begun_ms"),
)


@dataclass(frozen=True, slots=True, kw_only=True)
class TransactionDisplayRow:
    """One transaction as the pages display it. `seq` is its position in the live event feed."""

    gid: str
    seq: int
    version: int
    name: str
    protocol: str
    node: str
    key: str | None
    state: str
    outcome: str | None
    reason: str
    heuristic: str
    branches: tuple[TransactionBranchRow, ...]
    begun_us: int
    """0 if the first event was lost. Such a row sorts as the oldest."""
    deadline_ms: int | None
    decided_ms: int | None
    ended_ms: int | None
    is_end_a_bound: bool
    """Whether the transaction ended at `ended_ms` or at an unrecorded later time."""
    waits_for: str
    gap: bool

    @classmethod
    def from_record(cls, row: Mapping[str, Any]) -> TransactionDisplayRow:
        """Build the row from a record's columns, with datetimes or ISO 8601 strings."""
        branches = tuple(
            TransactionBranchRow.from_record(branch, decided_at=row["decided_at"])
            for branch in row["branches"]
        )
        lacks_finish = any(each.finisher == Finisher(FinisherRole.UNKNOWN) for each in branches)
        return cls(
            gid=row["gid"],
            seq=int(row["feed_seq"]),
            version=int(row["version"]),
            name=row["name"],
            protocol=row["protocol"],
            node=row["node"],
            key=row["key"],
            state=row["state"],
            outcome=row["outcome"],
            reason=redact_text(row["reason"]),
            heuristic=row["heuristic"],
            branches=branches,
            begun_us=epoch_us(row["begun_at"]) or 0,
            deadline_ms=epoch_ms(row["deadline_at"]),
            decided_ms=epoch_ms(row["decided_at"]),
            ended_ms=epoch_ms(row["ended_at"]),
            is_end_a_bound=lacks_finish or is_placeholder(row["ended_at"], row["decided_at"]),
            waits_for=redact_text(row["waits_for"]),
            gap=bool(row["gap"]),
        )

    @property
    def id(self) -> str:
        """The row's unique id within its list."""
        return self.gid

    @property
    def fingerprint(self) -> object:
        """A value that changes whenever the displayed row changes."""
        return self.version

    @property
    def is_block(self) -> bool:
        """Whether this is the commit of an `atomic()` block that enlisted no participant."""
        return bool(self.branches) and all(branch.is_of_block for branch in self.branches)

    @property
    def begun_ms(self) -> int | None:
        """The start time in milliseconds, or None if the first event was lost."""
        return self.begun_us // 1000 or None

    @property
    def prepared_ms(self) -> int | None:
        """The time at which the first branch was prepared, if the transaction is still
        undecided.
        """
        if self.outcome is not None:
            return None
        times = [branch.voted_ms for branch in self.branches if branch.prepared]
        return min((time for time in times if time is not None), default=None)

    @property
    def search_text(self) -> str:
        """The text that free-text filter terms are matched against."""
        names = (branch.participant for branch in self.branches)
        # Without the mask, so that a match never depends on the value that the mask replaced.
        reason = self.reason.replace(MASK, "\0")
        return " ".join((self.gid, self.name, self.key or "", reason, *names)).casefold()

    @property
    def marks(self) -> str:
        """The transaction's progress as a string `votes|decision|results`, for the progress icon.

        Votes and results have one letter per branch. For example, `yy|c|cc` means two yes votes, a
        decision to commit, and two committed branches.
        """
        votes = "".join(branch.vote_mark for branch in self.branches)
        results = "".join(branch.result_mark for branch in self.branches)
        decision = {"committed": "c", "aborted": "n"}.get(self.outcome or "", "")
        return f"{votes}|{decision}|{results}"

    @property
    def summary(self) -> Text:
        """Lazily translated sentences that say what the transaction waits for, or how it ended."""
        return _summarize_lazily(self)

    @property
    def stuck_at_ms(self) -> int | None:
        """The time from which an unfinished transaction counts as stuck, as in `concord doctor`."""
        if self.ended_ms is not None:
            return None
        settings = conf.current().transactions
        if self.decided_ms is not None:
            return self.decided_ms + settings.stuck_ms
        return None if self.deadline_ms is None else self.deadline_ms + settings.resend_after_ms

    def is_stuck_at(self, now_ms: int) -> bool:
        """Return whether the transaction should have finished by `now_ms`, and has not."""
        stuck_at_ms = self.stuck_at_ms
        return stuck_at_ms is not None and now_ms >= stuck_at_ms

    def state_at(self, now_ms: int) -> TransactionDisplayState:
        """Return the transaction's state to display at `now_ms`.

        An undecided transaction is shown as in doubt once a branch has been prepared for longer
        than `IN_DOUBT_AFTER_MS`.
        """
        prepared_ms = self.prepared_ms
        if prepared_ms is not None and now_ms - prepared_ms > IN_DOUBT_AFTER_MS:
            return TransactionDisplayState.IN_DOUBT
        return TransactionDisplayState(self.state)

    def age_ms(self, now_ms: int) -> int | None:
        """Return the transaction's duration, or its age if it is unfinished. None is unknown."""
        if self.begun_ms is None:
            return None
        return max(0, (now_ms if self.ended_ms is None else self.ended_ms) - self.begun_ms)

    def matches_term(self, term: FilterTerm, now_ms: int) -> bool:
        """Return whether the row matches a filter term, ignoring the term's negation."""
        match term.key:
            case "state":
                return self.state_at(now_ms) in term.values
            case "outcome":
                return (self.outcome or "none") in term.values
            case "protocol" | "node":
                return getattr(self, term.key) in term.values
            case "name":
                return matches_any_glob(self.name, term.values)
            case "participant":
                return any(
                    matches_any_glob(branch.participant, term.values) for branch in self.branches
                )
            case "age":
                return (age_ms := self.age_ms(now_ms)) is not None and term.accepts(age_ms)
            case _:
                return any(value.casefold() in self.search_text for value in term.values)

    @property
    def sort_key(self) -> tuple[int, int, str]:
        """The sort key: unfinished transactions (oldest first), then the rest (newest first)."""
        if self.ended_ms is None:
            return (0, self.begun_us, self.gid)
        return (1, -self.begun_us, self.gid)

    def to_json(self) -> dict[str, Any]:
        """Return the row as JSON data for the list page.

        The start time, `begun`, is in fractional milliseconds, to sort with microsecond precision.
        """
        applied = sum(branch.actual is not None for branch in self.branches)
        return {
            "gid": self.gid,
            "seq": self.seq,
            "v": self.version,
            "name": self.name,
            "protocol": self.protocol,
            "node": self.node,
            "state": self.state,
            "outcome": self.outcome,
            "reason": self.reason,
            "waits": self.waits_for,
            "summary": self.summary,
            "stuck_at": self.stuck_at_ms,
            "marks": self.marks,
            "applied": applied,
            "of": len(self.branches),
            "begun": self.begun_us / 1000,
            "prepared": self.prepared_ms,
            "decided": self.decided_ms,
            "ended": self.ended_ms,
            "is_end_a_bound": self.is_end_a_bound,
        }

    def to_detail_json(self) -> dict[str, Any]:
        """Return the row as the detail page receives it."""
        return self.to_json() | {
            "key": self.key,
            "is_block": self.is_block,
            "heuristic": self.heuristic,
            "deadline": self.deadline_ms,
            "gap": self.gap,
            "branches": [
                asdict(branch) | {"is_end_known": branch.is_end_known} for branch in self.branches
            ],
            "is_interrupted": is_interrupted(self.branches),
        }
