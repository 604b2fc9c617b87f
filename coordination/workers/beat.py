"""A Celery beat scheduler that can run in several processes without sending a task twice.

Celery's default scheduler stores each task's last run in a local file. A second beat would send
every task twice, and nothing is sent while the only beat is down. This scheduler stores the time of
the last run in a Concord counter, which each beat checks before sending and updates afterwards.
There is no leader election: the first beat to acquire a task's lock sends that task.
"""

from __future__ import annotations

import logging
from datetime import UTC, datetime, timedelta
from functools import partial
from hashlib import sha256
from typing import Any, ClassVar
from urllib.parse import quote

from celery.beat import Scheduler, SchedulingError
from celery.exceptions import OperationalError
from celery.utils.time import maybe_make_aware

from coordination import conf
from coordination.base.celery_api import sending
from coordination.connections.celery import compat as celery_compat
from coordination.counters.api import counter
from coordination.exceptions import CoordinationError, OutcomeUnknown, StoreUnavailable
from coordination.kernel.names import NAME_BYTES_MAX
from coordination.locks.api import lock

logger = logging.getLogger(__name__)

ScheduleEntry = Any
"""Stands for `celery.beat.ScheduleEntry` in type hints.

It is `Any` because Celery's type stubs declare `name` and `last_run_at` as optional.
"""

_EPOCH, _MS = datetime(1970, 1, 1, tzinfo=UTC), timedelta(milliseconds=1)
RETRY_S = 1.0
"""How long to wait before retrying after an error."""
SEND_LOCK_TTL_S = 10
"""The TTL of the send lock: how long a beat that dies while sending blocks the others."""


class SharedScheduler(Scheduler):
    """A Celery beat scheduler that lets several beat processes share one `beat_schedule`.

    Each task's last run time is a Concord counter, so no task is sent while its store is down.
    """

    outage_errors: ClassVar[tuple[type[Exception], ...]] = (CoordinationError, OperationalError)
    """The errors of a store or broker outage, which are logged without a traceback."""
    producer: Any = None
    """Celery's own producer would wait for the broker without a limit, and not for its confirm."""

    def __init__(self, *args: Any, **kwargs: Any) -> None:
        """Create the scheduler. The tasks' last run times are not read until the first `tick`."""
        self._last_runs: dict[str, Any] = {}  # each task's last run, as read from the store
        self._is_paused = False
        super().__init__(*args, **kwargs)
        # The system check sees neither a subclass nor `celery beat --scheduler`.
        if not kwargs.get("lazy") and (problem := celery_compat.daylight_saving_problem(self.app)):
            logger.warning(problem)

    def merge_inplace(self, b: Any) -> None:
        """Load the entries of `beat_schedule`, without dropping Celery's built-in task that deletes
        old task results.
        """
        super().merge_inplace(b)
        # Merging drops the built-in task, and only Celery's default scheduler adds it back.
        self.install_default_entries(self.schedule)

    def tick(self, *args: Any, **kwargs: Any) -> float:
        """Send a task that is due. Return the seconds until the next tick."""
        try:
            entries: tuple[ScheduleEntry, ...] = tuple(self.schedule.values())
            for entry in entries:
                if entry.name not in self._last_runs:
                    self._last_runs[entry.name] = self._load_last_run(entry)
                    self._heap = None  # makes Celery sort the entries again
            delay = super().tick(*args, **kwargs)
        except Exception as error:
            self._last_runs.clear()
            if not self._is_paused:
                expected = isinstance(error, self.outage_errors)
                logger.warning(
                    "Periodic tasks are paused until this error clears: %s",
                    error,
                    exc_info=not expected,
                )
            self._is_paused = True
            return RETRY_S
        self._is_paused = False
        return delay

    def apply_entry(self, entry: ScheduleEntry, producer: Any = None) -> None:
        """Send a periodic task that is due, unless another beat process has already sent it for
        this due time.
        """
        if entry.name not in self._last_runs:
            return  # it was added during this tick; the next tick loads it
        last_run = self._last_runs.pop(entry.name)
        # A run that was sent must be saved even if the lock is lost, or it would be sent again.
        name = shared_name(entry.name)
        with lock(name, ttl=SEND_LOCK_TTL_S, wait=2 * SEND_LOCK_TTL_S, guard_commits=False):
            if not self._is_unsent(entry, last_run):
                return
            logger.info("Scheduler: Sending due task %s (%s)", entry.name, entry.task)
            try:
                self.apply_async(entry, producer=producer, advance=False)
            except StoreUnavailable, OutcomeUnknown:
                raise  # the task stays due
            except Exception:
                # One task that cannot be sent must not hold up the others.
                logger.exception("Skipped a run of the periodic task %s.", entry.name)
            self._last_runs[entry.name] = self._save_last_run(entry)

    def apply_async(self, entry: ScheduleEntry, *args: Any, **kwargs: Any) -> Any:
        """Send a periodic task, and wait for the broker's confirm.

        Raises StoreUnavailable or OutcomeUnknown if the broker is down, and else SchedulingError.
        """
        send = partial(super().apply_async, entry, *args, **kwargs)
        try:
            return sending.confirmed(send, app=self.app)
        except SchedulingError as error:
            if isinstance(error.__context__, StoreUnavailable | OutcomeUnknown):
                raise error.__context__ from None
            raise

    def _is_unsent(self, entry: ScheduleEntry, last_run: Any) -> bool:
        """Return whether no other beat process has sent the task since `last_run`.

        The check compares `last_run` with the shared counter that holds the task's last run time.
        It uses a write (compare-and-set), so that it fails if the store is read-only. A plain read
        would succeed there, and the task would be sent repeatedly because its run could not be
        recorded.
        """
        return counter(shared_name(entry.name)).compare_and_set(last_run, last_run)

    def _load_last_run(self, entry: ScheduleEntry) -> Any:
        """Set `entry.last_run_at` from the counter that all beat processes share.

        Return the counter's value, which is the time of the task's last run in epoch milliseconds.
        """
        now, stored = maybe_make_aware(entry.default_now()), counter(shared_name(entry.name))
        # A task that has never run counts from the time at which a beat first loaded it.
        stored.compare_and_set(0, _ms(now))
        last_run = stored.get()
        entry.last_run_at = clamp_to_now(entry, (_EPOCH + last_run * _MS).astimezone(now.tzinfo))
        return last_run

    def _save_last_run(self, entry: ScheduleEntry) -> Any:
        """Write the time of the task's latest run to the counter that all beat processes share.

        Return the counter's new value, in epoch milliseconds.
        """
        next_entry: ScheduleEntry = self.schedule[entry.name]
        return counter(shared_name(entry.name)).set(_ms(maybe_make_aware(next_entry.last_run_at)))


def shared_name(task: str) -> str:
    """Return the name of the counter that holds a periodic task's last run time.

    The lock that a beat process holds while it sends the task has the same name.
    """
    name = f"celery-beat:{conf.current().node}:{quote(task, safe=':/@+')}"
    if len(name) <= NAME_BYTES_MAX:
        return name
    digest = sha256(task.encode()).hexdigest()
    return f"{name[: NAME_BYTES_MAX - len(digest) - 1]}:{digest}"


def clamp_to_now(entry: ScheduleEntry, moment: datetime) -> datetime:
    """Return the last-run time `moment`, or the current time if `moment` is in the future.

    A beat process with a fast clock may have saved a future time, which would delay the next run.
    """
    # Datetimes of one zone compare by wall clock, which repeats when daylight saving ends.
    moments = maybe_make_aware(moment), maybe_make_aware(entry.default_now())
    return min(moments, key=datetime.timestamp)


def _ms(moment: datetime) -> int:
    return (moment - _EPOCH) // _MS
