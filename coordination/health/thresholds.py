"""The limits beyond which something counts as a problem. They leave room for a busy machine."""

from typing import Final

OBSERVER_STALE_MS: Final = 10_000
"""The observer's records are stale, and health checks ignore them, when older than this.

Even an idle observer reports its progress every two seconds.
"""
OBSERVER_LAG_MS: Final = 30_000
"""An observer that lags by this much is reported as a problem.

Records that are stale but lag by less are only a notice.
"""
SWEEP_OVERDUE_MS: Final = 10_000
UNCLAIMED_MS: Final = 8_000
"""A node's worker counts as missing once a request to that node has gone unreceived this long.

The request is not counted if any participant on that node has voted within this time.
"""
IN_DOUBT_MS: Final = 15_000
"""An undecided transaction is reported as in doubt once a branch has been prepared this long.

This exceeds the default transaction deadline, at which an undecided transaction normally aborts.
"""
PAST_DEADLINE_MS: Final = 10_000
"""A transaction counts as stuck if it is still undecided this long after its deadline."""
DEADLOCK_MS: Final = 10_000
BACKLOG_MS: Final = 30_000
BACKLOG_SHARE_TO_CLEAR: Final = 0.5
"""Without message ages, a backlog ends when it is down to this share of the last minute's peak."""
UNFLUSHED_MS: Final = 30_000
SAMPLE_STALE_MS: Final = 30_000
"""A queue or cache whose last sample is older than this is not assessed."""
QUEUE_GONE_MS: Final = 3_600_000
"""A queue that has not been sampled for this long counts as removed, so its incidents can close."""

OUTCOME_WINDOW_MS: Final = 60_000
TIMEOUT_STREAK_MS: Final = 3_600_000
"""How far back consecutive timeouts count, if the last of them is within `OUTCOME_WINDOW_MS`."""
LATE_ABORT_MS: Final = 180_000
"""An abort this long after the deadline cleans up after an earlier outage, and is not counted."""
NO_COMMIT_MS: Final = 10_000
STOPPED_TIMEOUTS: Final = 3
STOPPED_ABORTS: Final = 20
"""The number of consecutive aborts at which commits are reported as stopped.

`STOPPED_TIMEOUTS` timeouts since the last commit are enough too. In both cases, nothing must have
committed for `NO_COMMIT_MS`.
"""
SPIKE_ABORTS: Final = 10
SPIKE_SHARE, SPIKE_SHARE_TO_CLEAR = 0.5, 0.3

NEW_DEAD_LETTERS, NEW_DEAD_LETTERS_TO_CLEAR = 5, 2
"""The thresholds for a queue's new dead letters in five minutes.

A problem is reported at the first number, and clears below the second.
"""

RECONNECT_MS: Final = 12_000
"""How long the symptoms of a problem that has ended go unreported, so that they can clear.

For example, workers need time to reconnect after a broker outage.
"""
AFFECTED_MAX: Final = 5
