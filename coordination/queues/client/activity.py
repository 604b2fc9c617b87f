"""Records what this process's consumers are running, and how their attempts end."""

from __future__ import annotations

from collections.abc import Callable, Sequence
from typing import TYPE_CHECKING, Final, NamedTuple

from coordination import runtime
from coordination.queues.core.attempt_history import AttemptHistory, FailedAttempt, exception_in
from coordination.queues.core.events import queue_key
from coordination.queues.core.failure_rules import MESSAGES_MIN
from coordination.queues.core.retry_rules import attempts_of
from coordination.queues.core.types import SettleAction, Settlement
from coordination.runtime import clock

if TYPE_CHECKING:  # `django.setup()` imports this module, and must not load the queue client.
    from coordination.queues.client.delivery import Delivery
    from coordination.queues.client.handlers import Handler
    from coordination.queues.client.queue_handle import QueueHandle

QUEUES_MAX: Final = 100
"""Beyond this many queues, the history of the least recently used one is dropped."""


class RunningAttempt(NamedTuple):
    """A handler's call that has not ended."""

    handler: Handler
    started_at: float


class ConsumerActivity:
    """The data that heartbeats take from the consumers. Recording it does no I/O."""

    def __init__(self) -> None:
        self.on_suspicion: Callable[[], None] = lambda: None
        """Called after each attempt in a queue in which several messages have failed."""
        self._reset()
        runtime.register(reset=self._reset)

    def _reset(self) -> None:
        self._mutex = runtime.reentrant_mutex()  # a signal handler may ack
        self._histories: dict[str, AttemptHistory] = {}
        self.running: dict[Delivery, RunningAttempt] = {}
        self.finished = 0
        """How many attempts have ended."""

    def record(
        self, queue: QueueHandle, items: Sequence[Delivery | str], outcomes: Sequence[Settlement]
    ) -> None:
        """Count the outcomes of deliveries or receipts. A release, as by `Postpone`, is none."""
        successes = 0
        failures = []
        for item, outcome in zip(items, outcomes, strict=True):
            if outcome.action is SettleAction.ACK:
                successes += 1
            elif outcome.action is not SettleAction.RELEASE:
                failures.append((self._failure(item, outcome), outcome))
        if not (successes or failures):
            return
        with self._mutex:
            self.finished += successes + len(failures)
            history = self._history(queue_key(queue.store.alias, queue.name))
            for failure, outcome in failures:
                is_retry = attempts_of(outcome.receipt) > 1
                history.add_failure(failure, is_retry=is_retry, delay_ms=outcome.delay_ms)
            if successes:
                history.add_successes(successes, at_ms=_now_ms())
        if len(history.failures) >= MESSAGES_MIN:
            self.on_suspicion()

    def histories(self) -> tuple[AttemptHistory, ...]:
        """Return a copy of each queue's history, in which the present is time 0."""
        with self._mutex:
            now_ms = _now_ms()
            return tuple(history.shifted(-now_ms) for history in list(self._histories.values()))

    def _history(self, key: str) -> AttemptHistory:
        history = self._histories.pop(key, None) or AttemptHistory(queue=key, due_ms=_now_ms())
        self._histories[key] = history
        if len(self._histories) > QUEUES_MAX:
            del self._histories[next(iter(self._histories))]
        return history

    def _failure(self, item: Delivery | str, outcome: Settlement) -> FailedAttempt:
        task = ""
        if not isinstance(item, str) and (attempt := self.running.get(item)):
            task = attempt.handler.label(item)
        return FailedAttempt(
            message=_unknown_message(item) if isinstance(item, str) else item.id,
            at_ms=_now_ms(),
            task=task,
            exception=exception_in(outcome.error),
            is_final=outcome.action is SettleAction.DEAD,
        )


def _unknown_message(receipt: str) -> str:
    """Return a stand-in for a message's id. All retries may be those of one message."""
    return str(hash(receipt)) if attempts_of(receipt) == 1 else ""


def _now_ms() -> int:
    return round(clock.monotonic() * 1000)


activity: Final = ConsumerActivity()
