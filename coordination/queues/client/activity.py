"""Records what this process's consumers are running, and how their attempts end."""

from __future__ import annotations

from collections import Counter, defaultdict, deque
from collections.abc import Iterator, Sequence
from dataclasses import dataclass
from typing import TYPE_CHECKING, Final, NamedTuple

from coordination import runtime
from coordination.exceptions import HandlerCrashed
from coordination.queues.core.attempt_history import (
    AttemptEnding,
    AttemptHistory,
    FailedAttempt,
    exception_in,
)
from coordination.queues.core.events import queue_key
from coordination.queues.core.retry_rules import attempts_of
from coordination.queues.core.stall_rules import BusyConsumer, is_overdue
from coordination.queues.core.types import SettleAction, Settlement
from coordination.runtime import clock, upcalls

if TYPE_CHECKING:  # Heartbeats import this module, and must not load the queue client.
    from coordination.queues.client.attempt import HandlerAttempt
    from coordination.queues.client.delivery import Delivery
    from coordination.queues.client.handlers import Handler
    from coordination.queues.client.queue_handle import QueueHandle

HISTORIES_MAX: Final = 100
"""Beyond this many tasks and handlers, the history of the least recently used one is dropped."""
SUSPICIOUS_FAILURES: Final = 3
EXPIRIES_MAX: Final = 1_000
BUSY_S = 10.0

_Histories = dict[tuple[str, str], AttemptHistory]


@dataclass(frozen=True, slots=True, kw_only=True, eq=False)
class WorkerPool:
    """The threads of one consumer."""

    threads: int
    has_timeout: bool


class RunningAttempt(NamedTuple):
    """A handler's call that has not ended."""

    handler: Handler
    attempt: HandlerAttempt
    started_at: float
    pool: WorkerPool


class _ThreadPause(NamedTuple):
    """How long one running attempt has gone without progress."""

    task: str
    ms: int
    usual_ms: int
    has_reported: bool


class ConsumerActivity:
    """The data that heartbeats take from the consumers."""

    def __init__(self) -> None:
        self._reset()
        runtime.register(reset=self._reset)

    def _reset(self) -> None:
        self._mutex = runtime.reentrant_mutex()  # a signal handler may ack
        self._histories: _Histories = {}
        self._expiries: _Histories = {}
        self._expired_attempts = deque[tuple[str, int]](maxlen=EXPIRIES_MAX)
        self.running: dict[Delivery, RunningAttempt] = {}
        self.finished = 0
        """How many attempts have ended."""

    def record(
        self, queue: QueueHandle, items: Sequence[Delivery | str], outcomes: Sequence[Settlement]
    ) -> None:
        """Count the outcomes that the project's code has given to deliveries or receipts."""
        key = _key(queue)
        with self._mutex:
            counted = [
                self._count(key, self._task_of(item), item, outcome, AttemptEnding.DONE)
                for item, outcome in zip(items, outcomes, strict=True)
                if outcome.action is not SettleAction.RELEASE
            ]
        self._notify(counted)

    def record_attempts(
        self, handler: Handler, attempts: Sequence[HandlerAttempt], outcomes: Sequence[Settlement]
    ) -> None:
        """Count the outcomes of one consumer's attempts. A release, as by `Postpone`, is none."""
        key = _key(attempts[0].delivery.queue)
        counted = []
        with self._mutex:
            for attempt, outcome in zip(attempts, outcomes, strict=True):
                if outcome.action is SettleAction.RELEASE:
                    continue
                task = handler.label(attempt.delivery)
                history = self._count(key, task, attempt.delivery, outcome, attempt.ending)
                if outcome.action is SettleAction.ACK and attempt.ending is AttemptEnding.DONE:
                    history.add_duration(run_s=attempt.run_s, pause_s=attempt.pause_s)
                counted.append(history)
        self._notify(counted)

    def record_expired_lease(self, handler: Handler, suspect: Delivery) -> None:
        """Count the attempt before this delivery as failed. Its own process could not."""
        number = suspect.attempts - 1
        failure = FailedAttempt(
            message=suspect.id,
            at_ms=_now_ms(),
            task=handler.label(suspect),
            exception=HandlerCrashed.__name__,
            crashes=[number],
        )
        with self._mutex:
            if (suspect.id, number) in self._expired_attempts:  # a postponed suspect stays one
                return
            self._expired_attempts.append((suspect.id, number))
            history = _history(self._expiries, _key(suspect.queue), failure.task)
            history.add_failure(failure, is_retry=number > 1, delay_ms=0)
            expiries = _copies(self._expiries)
        upcalls.report_expiries(expiries)

    def histories(self) -> tuple[AttemptHistory, ...]:
        """Return a copy of each task's history, in which the present is time 0."""
        with self._mutex:
            self._note_progress()
            return _copies(self._histories)

    def busy_consumers(self) -> Iterator[BusyConsumer]:
        """Yield a report for each consumer whose threads have all been running for a while."""
        now = clock.monotonic()
        by_pool = defaultdict(list)
        for delivery, running in self.running.copy().items():
            if now - running.started_at >= BUSY_S:
                key = _key(delivery.queue)
                by_pool[running.pool, key].append(self._pause_of(key, running, now))
        for (pool, key), pauses in by_pool.items():
            if len(pauses) >= pool.threads:
                yield _busy_consumer(key, pool, pauses)

    def _pause_of(self, key: str, running: RunningAttempt, now: float) -> _ThreadPause:
        task = running.handler.label(running.attempt.delivery)
        history = self._histories.get((key, task))
        pace = running.attempt.pace
        usual_ms = history.usual_pause_ms if history else 0
        return _ThreadPause(
            task=task,
            ms=round((now - pace.advanced_at) * 1000),
            usual_ms=max(usual_ms, int(pace.longest_pause_s * 1000)),
            has_reported=pace.done is not None,
        )

    def _note_progress(self) -> None:
        for delivery, running in self.running.copy().items():
            pace = running.attempt.pace
            if pace.done is not None:
                task = running.handler.label(delivery)
                history = _history(self._histories, _key(delivery.queue), task)
                history.advanced_ms = max(history.advanced_ms or 0, round(pace.advanced_at * 1000))

    def _task_of(self, item: Delivery | str) -> str:
        if not isinstance(item, str) and (attempt := self.running.get(item)):
            return attempt.handler.label(item)
        return ""

    def _count(
        self, key: str, task: str, item: Delivery | str, outcome: Settlement, ending: AttemptEnding
    ) -> AttemptHistory:
        if outcome.action is not SettleAction.ACK:
            ending = AttemptEnding.REFUSED if outcome.is_refusal else AttemptEnding.FAILED
        self.finished += 1
        history = _history(self._histories, key, task)
        is_retry = attempts_of(outcome.receipt) > 1
        match ending:
            case AttemptEnding.DONE if is_retry:
                history.add_recovery(_message_of(item), at_ms=_now_ms())
            case AttemptEnding.DONE:
                history.add_successes(1, at_ms=_now_ms())
            case AttemptEnding.REFUSED:
                history.refused_ms = _now_ms()
            case AttemptEnding.SKIPPED:
                history.add_skip(at_ms=_now_ms())
            case AttemptEnding.FAILED:
                failure = _failure(task, item, outcome)
                history.add_failure(failure, is_retry=is_retry, delay_ms=outcome.delay_ms)
        return history

    def _notify(self, changed: Sequence[AttemptHistory]) -> None:
        if self._expiries or any(map(_is_suspicious, changed)):
            upcalls.report_attempts()


def _busy_consumer(key: str, pool: WorkerPool, pauses: Sequence[_ThreadPause]) -> BusyConsumer:
    timely = [pause for pause in pauses if not is_overdue(pause.ms, usual_ms=pause.usual_ms)]
    return BusyConsumer(
        queue=key,
        task=Counter(pause.task for pause in pauses).most_common(1)[0][0],
        threads=pool.threads,
        ms=min(pause.ms for pause in pauses),
        usual_ms=max(pause.usual_ms for pause in pauses),
        has_timeout=pool.has_timeout,
        advancing=sum(pause.has_reported for pause in timely),
        overdue=len(pauses) - len(timely),
    )


def _is_suspicious(history: AttemptHistory) -> bool:
    has_failures = len(history.failures) >= SUSPICIOUS_FAILURES or bool(history.retries)
    return has_failures or history.refused_ms is not None or bool(history.skipped_ms)


def _key(queue: QueueHandle) -> str:
    return queue_key(queue.store.alias, queue.name)


def _history(histories: _Histories, key: str, task: str) -> AttemptHistory:
    history = histories.pop((key, task), None)
    history = history or AttemptHistory(queue=key, task=task, due_ms=_now_ms())
    histories[key, task] = history
    if len(histories) > HISTORIES_MAX:
        del histories[next(iter(histories))]
    return history


def _copies(histories: _Histories) -> tuple[AttemptHistory, ...]:
    now_ms = _now_ms()
    return tuple(history.compacted().shifted(-now_ms) for history in list(histories.values()))


def _failure(task: str, item: Delivery | str, outcome: Settlement) -> FailedAttempt:
    exception = exception_in(outcome.error)
    return FailedAttempt(
        message=_message_of(item),
        at_ms=_now_ms(),
        task=task,
        exception=exception,
        is_final=outcome.action is not SettleAction.RETRY,
        crashes=[attempts_of(outcome.receipt)] if exception == HandlerCrashed.__name__ else (),
    )


def _message_of(item: Delivery | str) -> str:
    """Return the message's id, or a stand-in for a receipt. All retries may be of one message."""
    if not isinstance(item, str):
        return item.id
    return str(hash(item)) if attempts_of(item) == 1 else ""


def _now_ms() -> int:
    return round(clock.monotonic() * 1000)


activity: Final = ConsumerActivity()
