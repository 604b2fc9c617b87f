"""The interface between a consumer and the code that it runs, and its form for a function."""

from collections.abc import Callable, Sequence
from functools import partial
from typing import Any, Final

from asgiref.sync import iscoroutinefunction

from coordination.exceptions import InvalidArgument
from coordination.kernel.callables import layers, named_layer, require_sync_function
from coordination.kernel.reprs import short_repr
from coordination.queues.client import exactly_once
from coordination.queues.client.attempt import HandlerAttempt
from coordination.queues.client.delivery import Delivery
from coordination.queues.client.handler_call import call_eagerly
from coordination.queues.client.handler_failures import capture_after_success
from coordination.queues.core.retry_rules import is_last_attempt
from coordination.queues.core.types import Declaration, SettleAction, Settlement
from coordination.queues.inbox.repository import Claim
from coordination.queues.stores.companions import Companion
from coordination.queues.stores.protocol import QueueStore

BOOKKEEPING_S: Final = 60.0
"""Seconds added to `timeout` for Concord's own queries, which another handler may block."""


class Handler:
    """Processes messages. Only `__call__` may run in a child process, and the rest is optional."""

    atomic: str | None = None
    """The database on which `__call__` uses `exactly_once.run_once`."""
    is_interruptible = False
    """Whether `__call__` may set a timeout, and runs all code through `attempt.interruption`."""
    limits_attempts = False
    """Whether `__call__`, and not the store, dead-letters a message whose last lease expired."""

    def __call__(self, attempt: HandlerAttempt) -> None:
        """Process a message. Returning acks it and raising nacks it, unless it is settled.

        Call `attempt.restart_timeout()` where the project's code starts.
        """

    def before_reserve(
        self, store: QueueStore, declared: Declaration, *, idle_workers: int | None = None
    ) -> Companion | None:
        """Return a call that must commit together with the next reserve, if any.

        The messages after the first `idle_workers` may have to wait for a worker.
        """

    def before_dispatch(
        self,
        attempts: Sequence[HandlerAttempt],
        companion: Companion | None = None,
        *,
        idle_workers: int | None = None,
    ) -> None:
        """Prepare a batch, which was reserved with `companion`, to run. This must not raise."""

    def ack_bytes(self, attempt: HandlerAttempt) -> int:
        """Return how much this attempt adds to the call that `before_settle` returns."""
        return 0

    def before_settle(
        self, attempts: Sequence[HandlerAttempt], outcomes: Sequence[Settlement]
    ) -> Companion | None:
        """React before the consumer sends these outcomes. If this raises, they are not sent.

        Return a call that must commit together with them, if any.
        """

    def after_companion_error(
        self, attempts: Sequence[HandlerAttempt], outcomes: Sequence[Settlement], error: Exception
    ) -> Sequence[Settlement]:
        """Do `before_settle`'s work in another way, because the database has rejected it.

        Return the outcomes to send, without a companion. If this raises, none are sent.
        """
        return outcomes

    def label(self, delivery: Delivery) -> str:
        """Return the name of the code that the message runs, for health. This must not raise."""
        return ""

    def after_abort(self, attempt: HandlerAttempt, error: BaseException) -> bool:
        """React to a call that timed out or crashed, and return whether the attempt has failed.

        Otherwise, this must have called `attempt.progress.settle_as`.
        """
        return True

    def after_settle(self, attempts: Sequence[HandlerAttempt]) -> None:
        """React once the consumer no longer holds these messages, for whatever reason."""


class FunctionHandler(Handler):
    """Calls the project's function, sync or async, with each message."""

    def __init__(self, function: Callable[[Delivery], object], *, atomic: str | None) -> None:
        """Raises InvalidArgument unless calling `function` runs its code."""
        self.atomic = atomic
        self._function: Callable[[HandlerAttempt], object] = partial(_call_sync, function)
        self._name: str = named_layer(function).__qualname__
        self._declared_function = function
        if any(map(iscoroutinefunction, layers(function, decorators=False))):
            # Django's async ORM and `apublish` then run in this thread, and so in its transaction.
            self._function = partial(_call_async, function)
        elif not callable(function):
            raise InvalidArgument(
                f"handler must be a function that takes a message, not {short_repr(function, 60)}."
            )
        else:
            require_sync_function(function, what="handler")

    def label(self, delivery: Delivery) -> str:
        return self._name

    def __call__(self, attempt: HandlerAttempt) -> None:
        def work() -> None:
            attempt.restart_timeout()
            attempt.may_repeat = partial(_has_several_attempts, attempt.delivery)
            attempt.make_current(self._declared_function)
            call_eagerly(partial(self._function, attempt), what="handler")

        if self.atomic is None:
            work()
        else:
            exactly_once.run_once(attempt, work, using=self.atomic, name=self._name)

    def after_abort(self, attempt: HandlerAttempt, error: BaseException) -> bool:
        if self.atomic is None:
            return True
        if exactly_once.find_commit(attempt, using=self.atomic) is not Claim.DONE:
            return True
        capture_after_success(error, attempt.delivery, step="on_commit hook")
        attempt.progress.settle_as(Settlement(attempt.delivery.receipt, SettleAction.ACK))
        return False


class LoadedHandler(FunctionHandler):
    """Calls the function that `load` returns.

    A new interpreter calls `load` again, because pickle cannot find every decorated function.
    """

    def __init__(
        self, load: Callable[[], Callable[[Delivery], object]], atomic: str | None
    ) -> None:
        super().__init__(load(), atomic=atomic)
        self._load = load

    def __reduce__(self) -> tuple[object, ...]:
        return LoadedHandler, (self._load, self.atomic)


def _has_several_attempts(delivery: Delivery, _error: BaseException) -> bool:
    return not is_last_attempt(delivery.queue.declared, 1)


def _call_sync(function: Callable[[Delivery], Any], attempt: HandlerAttempt) -> object:
    return function(attempt.delivery)


def _call_async(function: Callable[[Delivery], Any], attempt: HandlerAttempt) -> None:
    attempt.interruption.call_async(partial(function, attempt.delivery))
