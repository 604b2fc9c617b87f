"""Records when an auditor compared its records with each store, and decides if that is recent.

An auditor compares a store's names in batches. A round is one pass over all of them or, if the
store has a slow pass (see `slow_passes`), over the recently changed ones. No I/O.
"""

from __future__ import annotations

from collections.abc import Iterable, Mapping
from dataclasses import asdict, dataclass, replace
from datetime import datetime
from typing import Any, Final

BATCH_WITHIN_S: Final = 30.0
"""A verdict holds only if the auditor compared a batch with each store within this time."""
ALL_WITHIN_S: Final = 60.0
NAMES_PER_EXTRA_S: Final = 50
"""Every name must have been compared within `ALL_WITHIN_S`, plus a second for this many names."""
RECENT_S: Final = 600
"""For this long after its last change, an object counts as recently changed."""
TIME_SHARE: Final = 0.1
"""The share of an auditor's time that it may spend on comparing."""
BURST_S: Final = 0.5


@dataclass(frozen=True, slots=True)
class Comparison:
    """An auditor's progress through one store. Times are epoch seconds on the database's clock.

    The field names are stored as JSON keys in the verdict's evidence.
    """

    store: str
    first_due_s: float
    batch_at_s: float | None = None
    all_since_s: float | None = None
    """The start of the last complete round. Every name has been compared since then."""
    names: int = 0
    """The number of names in the last complete round, which took `round_s`."""
    round_s: float = 0.0
    started_s: float | None = None
    """The start of the current round, which has compared `done` names, up to the name `after`."""
    done: int = 0
    after: str = ""
    error: str = ""

    def advanced(self, now: datetime, count: int, *, after: str = "") -> Comparison:
        """Add a batch of `count` names. An empty `after` completes the round."""
        now_s, done = now.timestamp(), self.done + count
        started_s = self.started_s or now_s
        if after:
            return replace(
                self, batch_at_s=now_s, started_s=started_s, done=done, after=after, error=""
            )
        return Comparison(self.store, self.first_due_s, now_s, started_s, done, now_s - started_s)

    def restarted(self) -> Comparison:
        """Abandon the current round."""
        return replace(self, started_s=None, done=0, after="")

    def failed(self, error: object) -> Comparison:
        """Record why the store could not be read."""
        return replace(self, error=str(error))

    @property
    def within_s(self) -> float:
        """The time within which every name must have been compared."""
        return ALL_WITHIN_S + max(self.names, self.done) // NAMES_PER_EXTRA_S

    def overdue_reason(self, now: datetime) -> str:
        """Return why the comparison is too old to support HOLDS, or "" if it is not."""
        now_s = now.timestamp()
        if (age_s := now_s - (self.batch_at_s or self.first_due_s)) > BATCH_WITHIN_S:
            cause = f" ({self.error})" if self.error else ""
            return f"nothing was compared with store {self.store} for {age_s:.0f} s{cause}"
        # A late round that began within the limit is catching up, as after an observer's outage.
        if (age_s := now_s - (self.started_s or now_s)) > self.within_s:
            return f"the comparison with store {self.store} is unfinished after {age_s:.0f} s"
        return ""

    def is_complete(self, now: datetime) -> bool:
        """Return whether every name was compared within `within_s`."""
        return self.all_since_s is not None and now.timestamp() - self.all_since_s <= self.within_s


def saved_comparisons(evidence: Mapping[str, Any]) -> list[Comparison]:
    """Return the comparisons in a verdict's evidence."""
    return [Comparison(**each) for each in evidence.get("comparisons", ())]


def resume_comparisons(
    evidence: Mapping[str, Any], stores: Iterable[str], now: datetime
) -> dict[str, Comparison]:
    """Return the saved or else a new comparison for each of `stores`, by alias."""
    saved = {each.store: each for each in saved_comparisons(evidence)}
    comparisons = {alias: saved.get(alias, Comparison(alias, now.timestamp())) for alias in stores}
    for alias, each in comparisons.items():
        if each.batch_at_s and now.timestamp() - each.batch_at_s > BATCH_WITHIN_S:
            # The names that an interrupted round has covered are due again.
            comparisons[alias] = each.restarted()
    return comparisons


def as_evidence(comparisons: Iterable[Comparison]) -> dict[str, Any]:
    """Return the entry of a verdict's evidence that `saved_comparisons` reads."""
    return {"comparisons": [asdict(each) for each in comparisons]}


def as_repeated(comparisons: Iterable[Comparison], now: datetime) -> dict[str, Any]:
    """Like `as_evidence`, after all names of the last round were compared again at `now`."""
    return as_evidence(
        Comparison(each.store, each.first_due_s).advanced(now, each.names) for each in comparisons
    )


class TimeBudget:
    """A token bucket that limits comparing to `share` of the time. Times are monotonic seconds."""

    def __init__(self, share: float = TIME_SHARE) -> None:
        self._share, self._empty_at = share, float("-inf")

    def allows(self, now: float) -> bool:
        """Return whether another batch may start."""
        return now >= self._empty_at

    def spend(self, started: float, now: float) -> None:
        """Charge for a batch that ran from `started` until `now`."""
        earned_since = max(self._empty_at, started - BURST_S / self._share)
        # One stalled read must not cause a pause that makes the verdict overdue.
        self._empty_at = min(earned_since + (now - started) / self._share, now + BATCH_WITHIN_S / 3)
