"""Celery beat in any number: of those that run, one sends each run of a periodic task.

Celery's own scheduler remembers in a file of its own when a task ran last. So a second beat sends
everything a second time, and while the only one is away nothing is sent. Here that moment is a
counter, which all of them read before a run and write after it, and nobody has to be elected: who
comes first sends.
"""

from __future__ import annotations

import logging
from datetime import UTC, datetime, timedelta
from hashlib import sha256
from typing import Any, ClassVar
from urllib.parse import quote

from celery.beat import Scheduler, SchedulingError
from celery.exceptions import OperationalError
from celery.utils.time import maybe_make_aware

from coordination import conf, counter, lock
from coordination.exceptions import CoordinationError
from coordination.kernel.names import NAME_BYTES_MAX

logger = logging.getLogger(__name__)

Entry = Any
"""A `celery.beat.ScheduleEntry`, whose name and last run its stubs take to be missing at times."""

_EPOCH, _MS = datetime(1970, 1, 1, tzinfo=UTC), timedelta(milliseconds=1)
PAUSE_S = 1.0
"""Until a store that was away is asked again."""
SENDING_S = 10
"""How long one that stopped in the middle of a run keeps the others from it."""


class SharedScheduler(Scheduler):
    """Sends what `beat_schedule` says, together with every other beat that has this scheduler.

    While the store does not answer nothing is sent: another one may just have done it.
    """

    away: ClassVar[tuple[type[Exception], ...]] = (CoordinationError, OperationalError)
    """What is raised while the store or the broker is away."""

    def __init__(self, *args: Any, **kwargs: Any) -> None:
        """As Celery makes it; the store is asked by the first `tick`."""
        self._known: dict[str, Any] = {}  # of each task its last run, as the store told
        self._waits = False
        super().__init__(*args, **kwargs)

    def merge_inplace(self, b: Any) -> None:
        """Take the entries of `beat_schedule`, beside Celery's own for deleting old results."""
        super().merge_inplace(b)
        # It has thrown that away again, which only Celery's default scheduler makes good.
        self.install_default_entries(self.schedule)

    def tick(self, *args: Any, **kwargs: Any) -> float:
        """Send a task that is due; returns in how many seconds to look again."""
        try:
            entries: tuple[Entry, ...] = tuple(self.schedule.values())
            for entry in entries:
                if entry.name not in self._known:
                    self._known[entry.name] = self._recall(entry)
                    self._heap = None  # so that Celery orders them anew
            delay = super().tick(*args, **kwargs)
        except Exception as error:
            self._known.clear()
            if not self._waits:
                expected = isinstance(error, self.away)
                logger.warning("periodic tasks wait: %s", error, exc_info=not expected)
            self._waits = True
            return PAUSE_S
        self._waits = False
        return delay

    def apply_entry(self, entry: Entry, producer: Any = None) -> None:
        """Send it, unless another beat has done so."""
        if entry.name not in self._known:
            return  # it was added in this very tick; the next one begins it
        known = self._known.pop(entry.name)
        with lock(name_of(entry.name), ttl=SENDING_S, wait=2 * SENDING_S):
            if not self._is_last(entry, known):
                return
            super().apply_entry(entry, producer=producer)
            if "producer" in self.__dict__:  # else the broker is away
                self._known[entry.name] = self._tell(entry)

    def apply_async(self, entry: Entry, *args: Any, **kwargs: Any) -> Any:
        """Send it. While the broker is away it stays due, which Celery's own scheduler forgets."""
        try:
            return super().apply_async(entry, *args, **kwargs)
        except SchedulingError as error:
            away: tuple[Any, ...] = (
                OperationalError,
                *self.connection.recoverable_connection_errors,
            )
            if isinstance(error.__context__, away):
                # The next tick waits until there is a broker again, as the first did.
                del self.producer
            raise

    def _is_last(self, entry: Entry, known: Any) -> bool:
        """Whether it has not run since.

        This is asked by a write: where none is taken, nobody could tell that it was sent, and it
        would be sent again and again.
        """
        return counter(name_of(entry.name)).compare_and_set(known, known)

    def _recall(self, entry: Entry) -> Any:
        """Let an entry begin where the others are; returns its last run."""
        now, ran = maybe_make_aware(entry.default_now()), counter(name_of(entry.name))
        # One that has never run counts from the moment at which it was first seen.
        ran.compare_and_set(0, _ms(now))
        known = ran.get()
        entry.last_run_at = not_ahead(entry, (_EPOCH + known * _MS).astimezone(now.tzinfo))
        return known

    def _tell(self, entry: Entry) -> Any:
        """Let the others know that it has run; returns that run."""
        begun: Entry = self.schedule[entry.name]
        return counter(name_of(entry.name)).set(_ms(maybe_make_aware(begun.last_run_at)))


def name_of(task: str) -> str:
    """Of the counter that holds when a periodic task ran last, and of the lock for sending it."""
    name = f"celery-beat:{conf.current().node}:{quote(task, safe=':/@+')}"
    if len(name) <= NAME_BYTES_MAX:
        return name
    digest = sha256(task.encode()).hexdigest()
    return f"{name[: NAME_BYTES_MAX - len(digest) - 1]}:{digest}"


def not_ahead(entry: Entry, moment: datetime) -> datetime:
    """That moment, or now: who wrote it may have had a clock that is ahead.

    Otherwise nothing would run until then.
    """
    # Datetimes of one zone compare by wall clock, which repeats when daylight saving ends.
    moments = maybe_make_aware(moment), maybe_make_aware(entry.default_now())
    return min(moments, key=datetime.timestamp)


def _ms(moment: datetime) -> int:
    return (moment - _EPOCH) // _MS
