"""What a loop without work declares before it rests, and SQL for the changes that wake it."""

from __future__ import annotations

from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass, field
from datetime import datetime
from typing import Any, Final

from coordination.base.observer.cursors import FEED_CURSOR
from coordination.base.observer.metric_totals import EVENTS_PREFIX

SAFETY_S: Final = 120.0
"""The longest rest. The step after it finds any work that nothing has announced."""
SETTLE_S = 12.0
"""How long after a change the rests stay short, because further changes tend to follow."""

ANY_EVENT: Final = f"(SELECT seq FROM concord_cursor WHERE name = '{FEED_CURSOR}')"  # noqa: S608


@dataclass(frozen=True, slots=True, kw_only=True)
class Rest:
    """How long a loop needs no step, and which timestamps `Poller` renews in the meantime.

    Renewal stops when the rest ends or a recheck is late, so a loop that hangs or fails still
    lets its timestamps expire.
    """

    seconds: float = SAFETY_S
    is_unchanged: Callable[[datetime], bool] | None = None
    """Rechecks the stores, given the database's time. False or an outage ends the rest."""
    recheck_s: float = 0.0
    """The time between rechecks, if it is longer than the loop's usual pause."""
    heartbeats: Sequence[str] = ()
    """The cursors that show that the loop is alive."""
    progress: Mapping[str, Sequence[str]] = field(default_factory=dict)
    """The cursors to date with the last recheck, but no later than the cursors that they map to."""
    verdict: str = ""
    """The verdict that remains valid."""
    evidence_at: Callable[[datetime], Mapping[str, Any]] | None = None
    """Returns what a recheck at that time adds to the verdict's evidence."""

    def length_s(self, quiet_s: float) -> float:
        """Return how long to rest if the last change was `quiet_s` ago."""
        return self.seconds if quiet_s >= SETTLE_S else min(self.seconds, quiet_s / 2)


def while_true(condition: str) -> str:
    """Return SQL whose value changes with every poll for as long as `condition` holds."""
    return f"CASE WHEN {condition} THEN now() END"


def events_of(*prefixes: str) -> str:
    """Return SQL for the number of observed events whose kind has a prefix, such as "lock"."""
    patterns = [f"{EVENTS_PREFIX}{prefix}.%" for prefix in prefixes]
    return f"(SELECT sum(value) FROM concord_total WHERE name LIKE ANY(ARRAY{patterns}))"  # noqa: S608
