"""Shows health that a sweeper runs, in a project that has no store for heartbeats."""

import threading
from typing import Final

from coordination import conf
from coordination.base.observer.polling_loop import PollIntervals, run_loop
from coordination.celery_outbox import queue_workers
from coordination.celery_outbox.queue_workers import WorkerSighting
from coordination.workers.heartbeats.stores.backends import sends_heartbeats

QUEUE: Final = "concord.sweeper"
"""Sweepers are recorded as the worker of this queue, which has no messages."""
REPORT_S: Final = 5.0


def is_needed() -> bool:
    """Return whether the project needs a sweeper that no heartbeat would show."""
    return bool(conf.current().celery_outbox) and not sends_heartbeats()


def report() -> int:
    """Record that a sweeper is running."""
    queue_workers.record(WorkerSighting.of_sweeper(), [QUEUE])
    return 0


def report_until(stop: threading.Event) -> None:
    """Keep reporting until `stop` is set."""
    intervals = PollIntervals(busy_s=REPORT_S, idle_s=REPORT_S)
    run_loop("Reporting the sweeper", report, intervals=intervals, stop=stop)
