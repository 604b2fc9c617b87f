"""Decides which stores are too large to compare in full in each round. No I/O.

The rounds of such a store cover only its recently changed objects, and a *slow pass* goes through
all of its objects at a fixed pace. The position is saved with the verdict, and survives restarts.
"""

from __future__ import annotations

from collections.abc import Collection, Iterable, Mapping
from dataclasses import asdict
from datetime import datetime
from typing import Any, Final

from coordination.base.observer.guarantee_checks.comparisons import Comparison

SMALL_STORE_NAMES: Final = 2_000
"""A store with fewer objects needs no slow pass."""
BATCH_EVERY_S: Final = 9.0
"""The shortest time between two batches of a slow pass: just under an idle auditor's rest."""


def saved_slow_passes(evidence: Mapping[str, Any]) -> dict[str, Comparison]:
    """Return the progress of the slow passes in a verdict's evidence, by store alias."""
    return {each["store"]: Comparison(**each) for each in evidence.get("slow_passes", ())}


def slow_pass_evidence(passes: Iterable[Comparison]) -> dict[str, Any]:
    """Return the entry of a verdict's evidence that `saved_slow_passes` reads."""
    return {"slow_passes": [asdict(each) for each in passes]}


class SlowPasses:
    """The slow passes through the stores `aliases`, resumed from a verdict's evidence."""

    def __init__(self, evidence: Mapping[str, Any], aliases: Collection[str]) -> None:
        saved = saved_slow_passes(evidence)
        self.progress = {alias: saved[alias] for alias in aliases if alias in saved}
        self._aliases = aliases
        self._full_rounds = set(evidence.get("full_rounds", ())).intersection(aliases)
        """The stores whose current round covers all objects, however many there are."""

    def as_evidence(self) -> dict[str, Any]:
        """Return the entries to save in the verdict's evidence."""
        passes = slow_pass_evidence(self.progress.values())
        return passes | {"full_rounds": sorted(self._full_rounds)}

    def is_due(self, alias: str, now: datetime) -> bool:
        """Return whether the store has a slow pass that should compare its next batch."""
        if alias not in self.progress:
            return False
        elapsed_s = now.timestamp() - (self.progress[alias].batch_at_s or 0)
        return not 0 <= elapsed_s < BATCH_EVERY_S  # The clock may have been set back.

    def advance(self, progress: Comparison) -> None:
        """Record a batch of a slow pass, and end the pass if its store has become small."""
        self.progress[progress.store] = progress
        if not progress.after and progress.names < SMALL_STORE_NAMES:
            del self.progress[progress.store]

    def take_over_if_large(self, full_round: Comparison) -> Comparison:
        """Continue a long round over all objects as a slow pass. Return the round to go on with."""
        alias = full_round.store
        if not full_round.after:
            self._full_rounds.discard(alias)
        compared = full_round.done if full_round.after else full_round.names
        if alias in self._full_rounds or compared < SMALL_STORE_NAMES:
            return full_round
        self.progress[alias] = full_round
        return full_round.restarted()

    def require_full_rounds(self) -> dict[str, Comparison]:
        """End the slow passes, and return the rounds over all objects that replace them."""
        rounds = {alias: each.restarted() for alias, each in self.progress.items()}
        self.progress.clear()
        self._full_rounds.update(self._aliases)
        return rounds
