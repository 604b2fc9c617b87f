"""Decides when a large backlog is counted again. Until then, an estimate stands in. No I/O."""

from __future__ import annotations

from dataclasses import astuple
from typing import Final

from coordination.queues.core.message_counts import QueueCounts

LARGE_MESSAGES: Final = 10_000
CHANGED_PAUSE_S: Final = 25.0
"""The pause between two counts of a large backlog that has changed recently."""
UNCHANGED_MESSAGES_PER_S: Final = 200
"""For any other, the pause is a second for this many messages, so that the load is constant."""


def is_large(counts: QueueCounts) -> bool:
    """Return whether a queue is too long to count at every poll."""
    return counts.held > LARGE_MESSAGES


def needs_count(last: QueueCounts, estimate: QueueCounts, *, has_changed_recently: bool) -> bool:
    """Return whether the `last` count is too old, or the later `estimate` suggests damage."""
    pause_s = CHANGED_PAUSE_S if has_changed_recently else last.held / UNCHANGED_MESSAGES_PER_S
    age_s = (estimate.at_us - last.at_us) / 1e6
    totals = zip(astuple(last.totals), astuple(estimate.totals), strict=True)
    return (
        not 0 <= age_s < pause_s
        or not is_large(estimate)
        or any(after < before for before, after in totals)
        or estimate.missing not in (0, last.missing)
        or estimate.undeliverable not in (0, last.undeliverable)
    )
