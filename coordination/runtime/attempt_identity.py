"""Identifies the attempt at a task or a message that runs the current code."""

import random
from collections.abc import Callable
from contextvars import ContextVar
from dataclasses import dataclass, field
from typing import Any, Final

from coordination import runtime


@dataclass(frozen=True, slots=True, kw_only=True)
class AttemptIdentity:
    """One call of a task or a handler by a worker."""

    run: str
    """The task or the message. All its attempts share this, whether they are counted or not."""
    function: Callable[..., object]
    nonce: str = field(default_factory=lambda: _random.randbytes(4).hex())
    celery_task: Any = None
    celery_request: Any = None
    """Celery itself shows the request only to the task's own thread."""

    @property
    def run_prefix(self) -> str:
        """The start of the `label` of every attempt at this task or message."""
        return f"{self.run}:"

    @property
    def retry_prefix(self) -> str:
        """The start of the `label` of the attempts between two calls of Celery's `retry()`."""
        retries = 0 if self.celery_request is None else self.celery_request.retries
        return f"{self.run_prefix}{retries}."

    @property
    def label(self) -> str:
        """The text that names only this attempt."""
        return f"{self.retry_prefix}{self.nonce}"


_attempts: Final = ContextVar[tuple[AttemptIdentity, ...]]("concord_attempts", default=())
"""Innermost last. Attempts nest when a task runs another one eagerly."""
_random: Final[random.Random] = random.Random()  # noqa: S311 - a project may seed the shared one


def current_attempt() -> AttemptIdentity | None:
    """Return the innermost attempt, or None outside tasks and handlers."""
    attempts = _attempts.get()
    return attempts[-1] if attempts else None


def enter_attempt(attempt: AttemptIdentity) -> None:
    """Make `attempt` the current one, until `exit_attempt` or the end of the context."""
    _attempts.set((*_attempts.get(), attempt))


def exit_attempt() -> None:
    """End the innermost attempt."""
    _attempts.set(_attempts.get()[:-1])


def _reset_after_fork() -> None:
    _attempts.set(())
    _random.seed()


runtime.register(after_fork=_reset_after_fork)
