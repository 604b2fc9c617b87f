"""All limits and thresholds of the dashboard. The suffix of a name gives its unit."""

from __future__ import annotations

from typing import Final

from coordination.base.admin import windows

# Pages and queries.
PAGE_ROWS: Final = 50
COUNT_MAX: Final = windows.COUNT_MAX
QUERY_S: Final = 2.0
TRANSACTION_EVENTS: Final = 2_000
"""The maximum number of events on a transaction's page."""
VIOLATION_ROWS: Final = 100
INCIDENT_ROWS: Final = 3
INTERVENTION_ROWS: Final = 3
WORK_NAMES: Final = 3
"""The failing names, and the long-running tasks, in each of the overview's first panels."""
LONG_RUN_MS: Final = 10_000
"""The overview lists a task once it has been running for this long."""
HISTORY_BUCKETS: Final = 60
FILTER_CHARS: Final = 500
FILTER_TERMS: Final = 12
PAYLOAD_CHARS: Final = 20_000
GRANT_ROWS: Final = 60
"""The maximum number of grants on a lock's page."""
REFUSAL_ROWS: Final = 20
CHANGE_ROWS: Final = 60
"""The maximum number of changes on a counter's page."""
WAITER_ROWS: Final = 100
"""Waiters listed on a lock's page. The page also shows their total number."""
CONTENDED_ROWS: Final = 500
"""The maximum number of locks with waiters from which the wait-for graph is built."""
WAIT_ROWS: Final = 400
"""The maximum number of waits listed on the wait-for graph page. Waits in a deadlock are always
listed.
"""
DEADLOCK_ROWS: Final = 20

SPARK_BUCKETS: Final = 24
"""The number of ten-second intervals in a queue's sparkline on the list page."""
RATE_BUCKETS: Final = 60
"""The number of ten-second intervals of message rates on a queue's detail page."""
MESSAGE_ROWS: Final = 50
"""Messages in each table of a queue's page."""
MESSAGE_WINDOW_ROWS: Final = 5_000
"""How many of a queue's newest messages are scanned to list its in-flight messages and dead
letters.
"""
BULK_OPERATION_ROWS: Final = 5
BODY_CHARS: Final = 20_000

# Memory of one web process.
VIEW_ROWS: Final = 400
"""The maximum number of rows that a live list holds in memory.

The rows beyond the first page replace rows that leave that page, without a new query.
"""
VIEWS: Final = 200
UNFINISHED_ROWS: Final = 2_000
CATCH_UP_EVENTS: Final = 2_000
"""The limit on missed feed events that are replayed one by one from the event log.

If this many or more were missed, all live pages are reloaded from the database instead.
"""
FEED_LINES: Final = 14

# Sockets.
SOCKETS_PER_USER: Final = 10
TOPICS_PER_SOCKET: Final = 8
FRAME_BYTES: Final = 64 * 1024
FRAMES_PER_SECOND: Final = 20
SEND_S: Final = 5.0
HEARTBEAT_S: Final = 5.0
SESSION_CHECK_S: Final = 0.8
FOCUSED_FLUSH_S: Final = 0.025
FLUSH_S: Final = 0.1
PENDING_EVENTS: Final = 5_000
"""A WebSocket is closed if it falls more than this many events behind a transaction it follows.

The browser then reconnects.
"""

# Polling, for pages without a socket. The limits on sockets and topics apply to it too.
BROWSER_POLL_S: Final = 1.0
REAUTHENTICATE_S: Final = 60.0
"""How long a polling session is checked like a socket's, before the middleware is used again."""
POLLING_SESSIONS: Final = 1_000
SHARED_STATS_S: Final = 0.5
"""How long a web process reuses the result of a statistics query for pages that poll."""

# Readers.
STATE_QUERY_S: Final = 0.5
STATE_DEADLINE_S: Final = 4.0
"""The server's and the client's time limit for the statement that detects changes."""
REREAD_MS: Final = 10_000
"""The interval at which a query is repeated without a detected change. Rates advance as often."""
SLOW_REREAD_MS: Final = 60_000
"""The same interval for data that does not depend on the time."""
WORK_REREAD_MS: Final = 5_000
"""The interval for the overview's commits and tasks, whose changes are not detected."""
REUSED_RESULTS: Final = 300
KEEP_CONNECTIONS_S: Final = 3.0
HEALTH_POLL_S: Final = 1.0
HEALTH_STALE_S: Final = 10.0
"""Pages show a warning if the system's health status or the coordinator's database could not be
read for this many seconds.
"""
SIDE_READ_S: Final = 2.0
"""The seconds that the overview page waits for the data of a panel that another app added, or for
the workers' heartbeats.
"""
STATS_POLL_S: Final = 2.0
"""The longest wait of the statistics for the statement that detects changes."""
POLL_BACKOFF_FACTOR: Final = 10
"""The minimum interval between runs of a polled query, as a multiple of the query's duration."""
POLL_PAUSE_MAX_S: Final = 5.0
"""The upper limit of that interval, so that a live page's figures stay current."""
LAG_MAX_S: Final = 5.0
"""A page is stale while a read of its data, or an event on its way, takes longer than this."""
RETRY_MS: Final = 1_000
RETRY_MAX_MS: Final = 10_000
"""The first and the longest pause before a failed read of a live page is repeated."""
QUERY_THREADS: Final = 3
"""How many queries of one kind, such as filters of the lock list, the feed runs at once."""
STREAM_BLOCK_S: Final = 2.0
STREAM_BATCH: Final = 500
RECORDS_POLL_S: Final = 1.0
BUSY_POLL_S: Final = 0.03
"""The shortest pause between two reads of changes that the Redis stream does not carry."""

LISTS_REREAD_MS: Final = 10_000
"""The reload interval of the lock and counter lists.

Reloading is needed because a new violation or an expired lease emits no event.
"""

QUEUE_SILENT_MS: Final = 30_000
"""A queue whose last sample is older than this has an unknown state."""
BACKING_UP_MS: Final = 30_000
"""A queue whose oldest ready message is older than this is backing up."""
QUEUE_BUSY_MS: Final = 60_000
"""An empty queue that was used within this time is displayed as flowing, not idle."""

CACHE_SILENT_MS: Final = 30_000
"""A cache whose Redis server was last checked longer ago than this has an unknown state."""
UNFLUSHED_MS: Final = 30_000
"""How long a write to a write-back cache may wait to reach the database before the dashboard
assumes that no flusher process is running.

A flusher normally writes each change to the database within about a second.
"""
CACHE_IDLE_MS: Final = 60_000
"""A cache is displayed as idle if no process has reported reading it for this long."""
NEAR_BOUND: Final = 0.5
"""A cache read is near its staleness bound if it is out of date by more than this fraction of the
bound.

Invalidations take a few milliseconds, so only a slow Redis server or process reaches this.
"""
RECENT_BUCKETS: Final = 3
"""The number of ten-second intervals from which a cache's read rate and hit rate are computed."""
CACHE_BUCKETS: Final = 30
"""The number of ten-second intervals of statistics that are loaded for a cache (five minutes)."""

WORKER_ROWS: Final = 200
OUTAGE_S: Final = 5.0
"""After Redis fails to respond, worker heartbeats are not read again for this long."""

ENDING_MS: Final = 5_000
ENDING_SHARE: Final = 0.25
"""A lease is displayed as expiring when its remaining time is below both `ENDING_MS` and this
fraction of its length.

A healthy holder renews after the first third of the lease.
"""

COUNTING_MS: Final = 10_000
"""A counter that changed within this many milliseconds is displayed in the state "counting"."""

IN_DOUBT_AFTER_MS: Final = 1_000
"""A transaction that is prepared and undecided for longer than this is in doubt."""
