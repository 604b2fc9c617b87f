"""The immutable data that the dashboard shows for a branch (a participant's part of a
transaction).
"""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass
from datetime import datetime
from typing import Any, Final

from django.utils.translation import gettext, gettext_lazy, pgettext_lazy

from coordination.security.redaction import redact_text
from coordination.transactions.core import late_finishes
from coordination.transactions.core.late_finishes import Finisher, FinisherRole
from coordination.transactions.core.types import BLOCK_PARTICIPANT, SKIPPED_REASON
from coordination.transactions.observe.projection import DONE_BY_HAND
from coordination.translatable import Text

from ..format.timestamps import epoch_ms

_VOTES: Final[dict[str, Text]] = {
    "yes": pgettext_lazy("vote", "yes"),
    "no": pgettext_lazy("vote", "no"),
    "read_only": pgettext_lazy("vote", "read only"),
}
_RESULTS: Final[dict[str, Text]] = {
    "committed": gettext_lazy("Committed"),
    "aborted": gettext_lazy("Rolled back"),
    "read_only": gettext_lazy("Read only"),
    "heuristic_commit": gettext_lazy("Heuristic commit"),
    "heuristic_rollback": gettext_lazy("Heuristic rollback"),
    "heuristic_hazard": gettext_lazy("Result unknown"),
}


@dataclass(frozen=True, slots=True, kw_only=True)
class TransactionBranchRow:
    """One branch of a transaction."""

    seq: int
    participant: str
    node: str
    using: str
    mode: str
    form: str
    vote: str | None
    reason: str
    actual: str | None
    attempts: int
    voted_ms: int | None
    finished_ms: int | None
    """None also for a finished branch, if the time was not recorded."""
    phase: str | None
    error: str
    retry_ms: int | None

    @classmethod
    def from_record(
        cls, data: Mapping[str, Any], *, decided_at: datetime | str | None
    ) -> TransactionBranchRow:
        """Build the row from one entry of a record's `branches`."""
        is_timed = late_finishes.is_timed(
            participant=data.get("participant") or "",
            form=data.get("form") or "",
            actual=data.get("actual"),
            finished_at=data.get("finished_at"),
            decided_at=decided_at,
        )
        return cls(
            seq=int(data["seq"]),
            participant=data.get("participant") or "",
            node=data.get("node") or "",
            using=data.get("using") or "",
            mode=data.get("mode") or "",
            form=data.get("form") or "",
            vote=data.get("vote"),
            reason=redact_text(data.get("reason") or ""),
            actual=data.get("actual"),
            attempts=int(data.get("attempts") or 0),
            voted_ms=epoch_ms(data.get("voted_at")),
            finished_ms=epoch_ms(data.get("finished_at")) if is_timed else None,
            phase=data.get("phase"),
            error=redact_text(data.get("error") or ""),
            retry_ms=epoch_ms(data.get("retry_at")),
        )

    @property
    def prepared(self) -> bool:
        """Whether the branch is prepared and waiting for the outcome."""
        return self.vote == "yes" and self.actual is None and self.mode != "saga"

    @property
    def location(self) -> str:
        """Where the branch runs: a local database alias, an HTTP service or another node."""
        return self.using or (gettext("a service") if self.mode == "http" else self.node)

    @property
    def is_of_block(self) -> bool:
        """Whether the branch has a block's own writes to one database."""
        return self.participant.startswith(BLOCK_PARTICIPANT)

    @property
    def name(self) -> str:
        """The participant's name or, for a block's own writes, the alias of the database."""
        return self.participant.removeprefix(BLOCK_PARTICIPANT)

    @property
    def label(self) -> str:
        """The participant's name, with its database if it has one."""
        name = self.name or gettext("branch {seq}").format(seq=self.seq)
        if self.is_of_block or not self.using:
            return name
        return gettext("{participant} on {database}").format(participant=name, database=self.using)

    @property
    def skipped(self) -> bool:
        """Whether the branch never ran, because another one had voted no."""
        return self.vote == "no" and self.reason.startswith(SKIPPED_REASON)

    @property
    def is_done_by_hand(self) -> bool:
        """Whether an operator ended the branch's compensation, confirm or cancel."""
        return self.phase == DONE_BY_HAND

    @property
    def finisher(self) -> Finisher | None:
        """Who finished a block's branch outside the usual course of its commit."""
        return Finisher.from_reason(self.reason) if self.is_of_block else None

    @property
    def uncommitted_ms(self) -> int | None:
        """The time from the branch's prepare to its finish, if both were recorded."""
        if self.voted_ms is None or self.finished_ms is None:
            return None
        return max(0, self.finished_ms - self.voted_ms)

    @property
    def is_end_known(self) -> bool:
        """Whether `finished_ms` is the time of the finish, and not only a lower bound."""
        return self.finished_ms is not None and self.finisher != Finisher(FinisherRole.UNKNOWN)

    @property
    def is_heuristic(self) -> bool:
        """Whether the branch's result contradicts the transaction's commit or abort decision."""
        return self.actual is not None and self.actual.startswith("heuristic_")

    @property
    def vote_label(self) -> Text:
        """The branch's vote, or a note that it has none."""
        if self.skipped or (self.vote is None and self.actual is not None):
            return pgettext_lazy("vote", "none")
        return _VOTES.get(self.vote or "") or gettext("none yet")

    @property
    def state_label(self) -> Text:
        """The label of the branch's state: its final result, or "Skipped", "Prepared" or
        "Pending".
        """
        if self.skipped:
            return gettext("Skipped")
        if self.is_done_by_hand:
            return gettext("Done by hand")
        if self.actual is not None:
            return _RESULTS.get(self.actual, self.actual)
        return gettext("Prepared") if self.prepared else gettext("Pending")

    @property
    def vote_mark(self) -> str:
        """The branch's vote as one letter, for the transaction's progress icon.

        The letters are `y` yes, `n` no, `r` read-only, `b` still preparing and `-` not asked to
        vote.
        """
        if self.skipped:
            return "-"
        if self.vote is not None:
            return {"yes": "y", "no": "n", "read_only": "r"}[self.vote]
        return "b" if self.phase == "prepare" else "-"

    @property
    def result_mark(self) -> str:
        """How the branch ended, as one letter for the transaction's progress icon.

        The letters are `c` committed, `n` rolled back, `r` read-only, `x` heuristic (contradicts
        the transaction's decision), `u` the last attempt to commit or roll back failed, and `-`
        pending.
        """
        if self.actual is None:
            return "u" if self.phase == "finish" and self.error else "-"
        if self.is_heuristic:
            return "x"
        return {"committed": "c", "aborted": "n", "read_only": "r"}[self.actual]
