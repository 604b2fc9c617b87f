"""Makes the background processes look alive without running any."""

from collections.abc import Iterator
from contextlib import contextmanager
from datetime import timedelta

from django.db.models.functions import Now

from coordination.base.observer.cursors import FEED_CURSOR
from coordination.base.observer.event_log import EventLog
from coordination.base.observer.tables import Cursor
from coordination.health.api import reset_health
from coordination.workers.heartbeats.types import ProcessKind
from tests.support.dashboard.workers import forget_workers, tell

HOUR_S = 3600


def observer_reported(*, ago_s: float) -> None:
    """Set when the observer last reported. A negative age stays fresh for that long."""
    EventLog("default").position()
    Cursor.objects.filter(name=FEED_CURSOR).update(updated_at=Now() - timedelta(seconds=ago_s))


@contextmanager
def all_processes_running() -> Iterator[None]:
    """Write heartbeats and an observer's report that stay fresh, and remove the heartbeats after.

    The heartbeats are named after their roles, so `tell("sweep", ...)` replaces one.
    """
    forget_workers()
    tell("prepare", "bank.prepare", ago_s=-HOUR_S)
    tell("finish", "bank.finish", "bank.decide", ago_s=-HOUR_S)
    tell("call", "bank.call", ago_s=-HOUR_S)
    for kind in (ProcessKind.SWEEP, ProcessKind.OBSERVE, ProcessKind.FLUSH):
        tell(kind.value, kind=kind, ago_s=-HOUR_S)
    observer_reported(ago_s=-HOUR_S)
    reset_health()
    try:
        yield
    finally:
        forget_workers()
