"""The limits, such as on lag and backlog, beyond which a health check reports a problem.

The limits are generous, so that a machine that is merely busy causes no false alarm.
"""

from typing import Final

OBSERVER_STALE_MS: Final = 10_000
"""Health checks ignore the observer process's records once they are this far out of date.

Even an idle observer reports its progress every two seconds.
"""
OBSERVER_LAG_MS: Final = 30_000
"""The observer process is reported as a problem once its records are this far out of date.

A lag between `OBSERVER_STALE_MS` and this limit is listed, but does not change the health status.
"""
RESTART_MS: Final = 30_000
"""How long after a clean shutdown a missing process is only a notice."""
SWEEP_OVERDUE_MS: Final = 10_000
UNCLAIMED_MS: Final = 8_000
"""How long a prepare request may wait for a Celery worker before the worker counts as missing.

The request is ignored if any transaction participant of the same node (service) has voted within
this time, because the vote shows that the node's worker is running.
"""
IN_DOUBT_MS: Final = 15_000
"""An undecided transaction is reported as in doubt once a branch has been prepared this long.

This exceeds the default transaction deadline, at which an undecided transaction normally aborts.
"""
PAST_DEADLINE_MS: Final = 10_000
"""A transaction counts as stuck if it is still undecided this long after its deadline."""
DEADLOCK_MS: Final = 10_000
BACKLOG_MS: Final = 30_000
ARRIVAL_WINDOW_MS: Final = 300_000
"""For how long after a message's arrival a queue without a consumer is down."""
BACKLOG_SHARE_TO_CLEAR: Final = 0.5
"""A queue's backlog clears when its length falls to this share of the last minute's peak.

This applies only if the queue's store does not report the age of the oldest message.
"""
OUTBOX_MS: Final = 30_000
CELERY_WAIT_MS: Final = 45_000
"""How long a due Celery task may wait without a known worker.

The sweeper needs about half a minute to see that another service has taken it.
"""
CELERY_IDLE_MS: Final = 300_000
"""A Celery queue without a worker is only degraded if no task has become due for this long."""
CELERY_DISCARD_MS: Final = 7 * 86_400_000
"""How long health lists the Celery tasks that a purge or a queue's limit has discarded."""
VERDICT_MS: Final = 45_000
"""A verdict is overdue if its auditor has not saved it for this long."""
OBSERVER_START_MS: Final = 30_000
"""How long an observer that has just started has to bring the verdicts up to date."""
BLOCKED_MS: Final = 10_000
"""How long one database transaction may keep the project's sessions waiting."""
PILED_SESSIONS, PILED_WAIT_MS = 3, 1_000
"""Once this many sessions have waited this long, `BLOCKED_MS` counts from the blocker's start."""
FORGOTTEN_MS: Final = 300_000
"""How long a transaction that is not seen working may keep fewer sessions waiting."""
ROUND_TRIP_MS: Final = 150
ROUND_TRIP_TO_CLEAR_MS: Final = 100
SLOW_DATABASE_MS: Final = 15_000
"""How long slow round trips are only a notice."""
DEAD_ROWS: Final = 50_000
"""An old snapshot does harm once the tables that calls change have this many excess dead rows."""
SNAPSHOT_MS: Final = 60_000
"""A younger snapshot is not to blame, because autovacuum comes only once a minute."""
SNAPSHOT_TRANSACTIONS: Final = 50
"""Nor is a snapshot after which fewer transactions have written."""
UNFLUSHED_MS: Final = 30_000
SAMPLE_STALE_MS: Final = 30_000
"""Health checks skip a queue or cache whose statistics were last read longer ago than this."""
QUEUE_GONE_MS: Final = 3_600_000
"""A queue counts as deleted once its statistics have not been read for this long.

Its open incidents can then close.
"""

OUTCOME_WINDOW_MS: Final = 60_000
COMMIT_HISTORY_MS: Final = 900_000
"""How far back the endings of commits are read, so that rare ones are checked too."""

NEW_DEAD_LETTERS, NEW_DEAD_LETTERS_TO_CLEAR = 5, 2
"""The thresholds for the new dead letters of a queue or cache in five minutes.

A problem is reported at the first number, and clears below the second.
"""
DEAD_LETTER_WINDOW_MS: Final = 300_000
DEAD_LETTER_REPORT_MS: Final = 25_000
"""How long the consumers have to report whether new dead letters were refused or have failed."""
DEAD_LETTER_QUIET_MS: Final = 60_000
DEAD_LETTER_QUIET_GAPS: Final = 3
"""Dead letters have stopped growing after that time, and this many of their usual intervals."""

RECONNECT_MS: Final = 12_000
"""How long after a problem ends the other problems that it caused still go unreported.

This gives them time to clear. For example, workers need time to reconnect after a broker outage.
"""
CATCH_UP_MS: Final = 60_000
"""How long after a server's outage the work that it delayed opens no incident of its own."""
AFFECTED_MAX: Final = 5
