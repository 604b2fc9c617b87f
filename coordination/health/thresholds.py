"""The limits beyond which something counts as a problem. They leave room for a busy machine."""

from typing import Final

OBSERVER_STALE_MS: Final = 10_000
"""Records that are older than this are not used. An idle observer reports every two seconds."""
OBSERVER_LAG_MS: Final = 30_000
"""An observer that is this far behind is a problem. Until then, stale records are a notice."""
SWEEP_OVERDUE_MS: Final = 10_000
UNCLAIMED_MS: Final = 8_000
"""How long a request for a participant may wait while its node's workers cast no vote."""
IN_DOUBT_MS: Final = 15_000
"""Longer than the default deadline, at which an undecided transaction aborts by itself."""
PAST_DEADLINE_MS: Final = 10_000
"""An undecided transaction is stuck this long after its deadline."""
DEADLOCK_MS: Final = 10_000
BACKLOG_MS: Final = 30_000
UNFLUSHED_MS: Final = 30_000
SAMPLE_STALE_MS: Final = 30_000
"""A queue or cache whose last sample is older than this is not assessed."""

OUTCOME_WINDOW_MS: Final = 60_000
NO_COMMIT_MS: Final = 10_000
STOPPED_TIMEOUTS: Final = 3
STOPPED_ABORTS: Final = 20
"""Commits have stopped after `NO_COMMIT_MS` with this many aborts, or `STOPPED_TIMEOUTS`
timeouts.
"""
SPIKE_ABORTS: Final = 10
SPIKE_SHARE, SPIKE_SHARE_TO_CLEAR = 0.5, 0.3

NEW_DEAD_LETTERS, NEW_DEAD_LETTERS_TO_CLEAR = 5, 2
"""How many dead letters in five minutes start a problem, and below how many it ends."""

RECONNECT_MS: Final = 12_000
"""How long processes and transactions get to recover once the cause of their failure is gone."""
AFFECTED_MAX: Final = 5
