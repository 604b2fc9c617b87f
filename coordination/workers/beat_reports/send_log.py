"""Notes which entries a scheduler has sent, because Celery only logs a failure and ticks on."""

from collections.abc import Callable, Iterator
from contextlib import contextmanager
from functools import wraps
from typing import Any, NamedTuple

from celery.beat import SchedulingError

from coordination import runtime
from coordination.exceptions import OutcomeUnknown, StoreUnavailable
from coordination.runtime import clock
from coordination.workers.beat_reports.core.send_failures import EntrySends, SendFailure


class _Notes(NamedTuple):
    """Like `EntrySends`, with times of the monotonic clock."""

    has_succeeded: bool = False
    error: str = ""
    first_failed_at: float = 0.0
    last_failed_at: float = 0.0

    def as_of(self, now: float) -> EntrySends:
        if not self.error:
            return EntrySends(self.has_succeeded)
        failure = SendFailure(
            self.error,
            first_ago_ms=round((now - self.first_failed_at) * 1000),
            last_ago_ms=round((now - self.last_failed_at) * 1000),
        )
        return EntrySends(self.has_succeeded, failure)


class SendLog:
    """The sends that are not reported yet. The scheduler's thread writes, and another reads."""

    def __init__(self, scheduler: Any) -> None:
        """Wrap the scheduler's `apply_async()` and `is_due()`. Does no I/O."""
        self._lock = runtime.mutex()
        self._notes: dict[str, _Notes] = {}
        self._with_broken_schedule: set[str] = set()
        scheduler.apply_async = self._watched_send(scheduler.apply_async)
        scheduler.is_due = self._watched_check(scheduler.is_due)

    @contextmanager
    def unreported(self) -> Iterator[dict[str, EntrySends]]:
        """Yield the sends by entry. They count as reported unless the block raises."""
        with self._lock:
            taken = dict(self._notes)
        now = clock.monotonic()
        yield {name: notes.as_of(now) for name, notes in taken.items()}
        with self._lock:
            self._notes = {
                name: notes for name, notes in self._notes.items() if notes is not taken.get(name)
            }

    def _watched_send(self, apply_async: Callable[..., Any]) -> Callable[..., Any]:
        @wraps(apply_async)
        def watched(entry: Any, *args: Any, **kwargs: Any) -> Any:
            try:
                result = apply_async(entry, *args, **kwargs)
            except StoreUnavailable, OutcomeUnknown:
                raise  # Concord's schedulers keep the entry due, and count as stuck meanwhile.
            except Exception as error:
                self._note_failure(str(entry.name), error)
                raise
            self._note_success(str(entry.name))
            return result

        return watched

    def _watched_check(self, is_due: Callable[..., Any]) -> Callable[..., Any]:
        """Since 5.7, Celery also skips an entry whose schedule raises."""

        @wraps(is_due)
        def watched(entry: Any, *args: Any, **kwargs: Any) -> Any:
            name = str(entry.name)
            try:
                result = is_due(entry, *args, **kwargs)
            except Exception as error:
                self._with_broken_schedule.add(name)
                self._note_failure(name, error)
                raise
            if name in self._with_broken_schedule:
                self._with_broken_schedule.remove(name)
                self._note_success(name)
            return result

        return watched

    def _note_success(self, name: str) -> None:
        with self._lock:
            self._notes[name] = _Notes(has_succeeded=True)

    def _note_failure(self, name: str, error: BaseException) -> None:
        if isinstance(error, SchedulingError) and error.__context__ is not None:
            error = error.__context__
        now = clock.monotonic()
        with self._lock:
            earlier = self._notes.get(name, _Notes())
            self._notes[name] = earlier._replace(
                error=type(error).__name__,
                first_failed_at=earlier.first_failed_at if earlier.error else now,
                last_failed_at=now,
            )
