"""Keep a late caller from starting the project's code that follows a transaction's decision.

No deadline can interrupt that code, so the caller can return in time only by not starting it.
"""

import math
from collections.abc import Callable
from contextvars import ContextVar
from dataclasses import dataclass

from coordination.runtime import clock, deadlines
from coordination.transactions.errors import LeftToSweeper
from coordination.transactions.participants.registry import Participant


@dataclass(slots=True)
class CallerDeadline:
    """The times, in monotonic seconds, until which one transaction's caller starts steps."""

    at: float = math.inf
    cleanup_at: float | None = None
    """The limit for steps that are not external. The first late one sets it."""

    def run[T](self, call: Callable[[], T]) -> T:
        """Run `call`, in which `check` applies this deadline."""
        previous = _current.get()
        try:
            _current.set(self)
            return call()
        finally:
            _current.set(previous)

    def admit(self, now: float, *, is_external: bool) -> bool:
        """Return whether a step may start."""
        if now < self.at:
            return True
        if is_external:
            return False
        if self.cleanup_at is None:
            self.cleanup_at = now + deadlines.CLEANUP_S
        return now < self.cleanup_at


_current: ContextVar[CallerDeadline | None] = ContextVar("concord_caller_deadline", default=None)


def check(participant: Participant) -> None:
    """Raise LeftToSweeper if this thread is a caller that is too late to run the participant."""
    deadline = _current.get()
    if deadline is None or participant.route is not None:  # Concord's own code has time limits
        return
    if not deadline.admit(clock.monotonic(), is_external=participant.external):
        raise LeftToSweeper("the caller's deadline has passed, so `concord run` takes over")
