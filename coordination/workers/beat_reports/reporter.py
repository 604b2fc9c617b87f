"""Reports from a beat's process whether its scheduler advances, and which sends fail.

The scheduler's thread only notes its ticks and sends. Another thread does all I/O, so that no
outage of the database can delay a periodic task.
"""

import logging
import threading
import time
from collections.abc import Callable, Mapping
from dataclasses import replace
from functools import wraps
from typing import Any, Final

from coordination import conf, runtime
from coordination.connections.database_errors import DATABASE_ERRORS
from coordination.connections.django_db.introspection import defers_write_lock
from coordination.runtime import clock
from coordination.workers.beat_reports import repository
from coordination.workers.beat_reports.core import send_failures, succession
from coordination.workers.beat_reports.core.records import REPORT_MS, BeatRecord, BeatSchedule
from coordination.workers.beat_reports.removed_entries import removed_entries
from coordination.workers.beat_reports.repository import BeatReport
from coordination.workers.beat_reports.send_log import SendLog

logger = logging.getLogger(__name__)

_SETTINGS_ONLY: Final = frozenset({"celery", "coordination"})
"""The packages whose schedulers have no entries besides `beat_schedule`."""


def watch(scheduler: Any) -> None:
    """Begin to report, unless that would make the site's own transactions fail."""
    using = conf.current().transactions.using
    if defers_write_lock(using):
        logger.warning(
            "Health cannot see this beat, because its reports could lock the SQLite database. "
            "Add 'transaction_mode': 'IMMEDIATE' to DATABASES[%r]['OPTIONS'].",
            using,
        )
    else:
        BeatReporter(scheduler).start()


class BeatReporter:
    """Watches the ticks of one scheduler, and keeps its record up to date."""

    def __init__(self, scheduler: Any) -> None:
        """Wrap the scheduler's methods. Does no I/O."""
        self._schedule = _read_schedule(scheduler)
        self._id = self._schedule.beat_id(conf.current().node)
        self._scheduler = scheduler
        self._tick_due_at = clock.monotonic()
        self._first_tick = threading.Event()
        self._has_reported = False
        self._needs_predecessor = False
        self._is_failing = False
        self._sends = SendLog(scheduler)
        scheduler.tick = self._watched(scheduler.tick)

    def _watched(self, tick: Callable[..., Any]) -> Callable[..., Any]:
        @wraps(tick)
        def watched_tick(*args: Any, **kwargs: Any) -> Any:
            sleep_s = tick(*args, **kwargs)
            # Concord's schedulers survive an error by ticking on without sending anything.
            if not getattr(self._scheduler, "_is_paused", False):
                self._tick_due_at = clock.monotonic() + max(0.0, float(sleep_s or 0))
                if not self._first_tick.is_set():
                    self._first_tick.set()
            return sleep_s

        return watched_tick

    def start(self) -> None:
        """Report in the background for as long as the calling thread lives."""
        ticking = threading.current_thread()

        def keep_reporting() -> None:
            self._first_tick.wait(REPORT_MS / 1000)
            while ticking.is_alive():
                self.report()
                time.sleep(REPORT_MS / 1000)

        runtime.start_thread(keep_reporting, "concord-beat-reporter", joined=False)

    def report(self) -> None:
        """Write one report. Logs the first of a series of errors, and raises none."""
        try:
            self._write()
        except Exception as error:
            if not self._is_failing:
                logger.warning(
                    "Health cannot see this beat until this error clears: %s",
                    error,
                    exc_info=not isinstance(error, DATABASE_ERRORS),
                )
            self._is_failing = True
        else:
            self._is_failing = False

    def _write(self) -> None:
        report = BeatReport(
            id=self._id,
            scheduler=f"{type(self._scheduler).__module__}.{type(self._scheduler).__name__}",
            up_ms=max(0, clock.time_ms() - conf.STARTED_MS),
            late_ms=max(0, round((clock.monotonic() - self._tick_due_at) * 1000)),
            has_ticked=self._first_tick.is_set(),
        )
        is_advancing = report.has_ticked and report.late_ms < REPORT_MS
        # A stuck beat that was dismissed or replaced stays so until it advances again.
        if not repository.renew(report) and (is_advancing or not self._has_reported):
            is_new = repository.insert(report, self._schedule)
            self._needs_predecessor = is_new and not self._has_reported
        self._has_reported = True
        beats = {beat.id: beat for beat in repository.read_beats()}
        own = beats.pop(self._id, None)
        if own is None:
            return
        if is_advancing:
            self._delete_replaced(own, beats)
        self._write_failures(own)

    def _write_failures(self, own: BeatRecord) -> None:
        with self._sends.unreported() as sends:
            if send_failures.merge(own.failures, sends) != own.failures:
                repository.change_failures(own.id, lambda now: send_failures.merge(now, sends))
        if not own.failures:
            return
        if removed := removed_entries(self._scheduler, self._schedule.source, own.failures):
            repository.change_failures(
                own.id, lambda now: {name: now[name] for name in now if name not in removed}
            )

    def _delete_replaced(self, own: BeatRecord, beats: Mapping[str, BeatRecord]) -> None:
        if self._needs_predecessor and (old := succession.find_predecessor(own, [*beats.values()])):
            repository.set_predecessor(own.id, predecessor=old.id)
            own = replace(own, predecessor=old.id)
        self._needs_predecessor = False
        for other in beats.values():
            if succession.is_replaced(other, by=own):
                repository.delete(other.id, idle_ms=other.advanced_ago_ms)


def _read_schedule(scheduler: Any) -> BeatSchedule:
    # Not `scheduler.schedule`, which may query a server, and changes with each edit in the admin.
    entries = scheduler.app.conf.beat_schedule or {}
    packages = [
        cls.__module__.partition(".")[0]
        for cls in reversed(type(scheduler).__mro__)
        if hasattr(cls, "tick")
    ]
    return BeatSchedule(
        app=str(scheduler.app.main or ""),
        entries={str(name): _task_of(entry) for name, entry in entries.items()},
        source=next((package for package in packages if package not in _SETTINGS_ONLY), ""),
    )


def _task_of(entry: Any) -> str:
    task = entry.get("task") if isinstance(entry, Mapping) else getattr(entry, "task", None)
    return str(task or "")
