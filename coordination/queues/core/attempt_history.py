"""A short history of the attempts that one process has made in one queue.

Times are milliseconds on any one clock. Field names are stored JSON keys.
"""

from __future__ import annotations

import re
from collections.abc import Mapping
from dataclasses import dataclass, field, replace
from typing import Any, Final

from coordination.queues.core.encrypted_formats import parse_error

PERIOD_MS: Final = 10_000
PERIODS_MAX: Final = 8
FAILURES_MAX: Final = 5
_EXCEPTION: Final = re.compile(r"([A-Za-z_]\w{0,99}): ")


@dataclass(slots=True, kw_only=True)
class AttemptPeriod:
    """The attempts of ten seconds, or of any time in which only retries have failed."""

    first_ms: int
    last_ms: int
    succeeded: int = 0
    failed: int = 0
    failed_first: int = 0
    """How many of the failures were first attempts."""
    success_streak: int = 0
    """The successes after the period's last failure."""
    failure_streak: int = 0
    """The failed first attempts after the period's last success."""

    @property
    def messages(self) -> int:
        """The attempts other than failed retries, which say nothing about other messages."""
        return self.succeeded + self.failed_first


@dataclass(frozen=True, slots=True, kw_only=True)
class FailedAttempt:
    """The last failure of one message."""

    message: str
    at_ms: int
    task: str = ""
    exception: str = ""
    """Only the class, because the text may quote the message, and alerts leave the project."""
    is_final: bool = False


@dataclass(slots=True, kw_only=True)
class AttemptHistory:
    """The latest periods and failed messages, oldest first."""

    queue: str
    """The queue, as `<store> <queue name>`."""
    due_ms: int
    """When the last retry that this process has scheduled is due."""
    periods: list[AttemptPeriod] = field(default_factory=list)
    failures: list[FailedAttempt] = field(default_factory=list)

    def add_successes(self, count: int, *, at_ms: int) -> None:
        """Count acked messages."""
        period = self._period(at_ms, is_retry=False)
        period.succeeded += count
        period.success_streak += count
        period.failure_streak = 0

    def add_failure(self, failure: FailedAttempt, *, is_retry: bool, delay_ms: int) -> None:
        """Count a failed attempt. Unless it is final, a retry follows after `delay_ms`."""
        period = self._period(failure.at_ms, is_retry=is_retry)
        period.failed += 1
        period.success_streak = 0
        if not is_retry:
            period.failed_first += 1
            period.failure_streak += 1
        # RabbitMQ may lengthen a delay by half.
        wait_ms = 0 if failure.is_final else delay_ms * 3 // 2
        self.due_ms = max(self.due_ms, failure.at_ms + wait_ms)
        others = [other for other in self.failures if other.message != failure.message]
        self.failures = [*others, failure][-FAILURES_MAX:]

    def shifted(self, ms: int) -> AttemptHistory:
        """Return a copy for a clock that is `ms` ahead."""
        return AttemptHistory(
            queue=self.queue,
            due_ms=self.due_ms + ms,
            periods=[
                replace(period, first_ms=period.first_ms + ms, last_ms=period.last_ms + ms)
                for period in self.periods
            ],
            failures=[replace(failure, at_ms=failure.at_ms + ms) for failure in self.failures],
        )

    @classmethod
    def from_json(cls, data: Mapping[str, Any]) -> AttemptHistory:
        """Build a history from its JSON object, ignoring fields that newer versions added."""
        return cls(
            queue=data["queue"],
            due_ms=data["due_ms"],
            periods=[AttemptPeriod(**known_fields(AttemptPeriod, row)) for row in data["periods"]],
            failures=[
                FailedAttempt(**known_fields(FailedAttempt, row)) for row in data["failures"]
            ],
        )

    def _period(self, at_ms: int, *, is_retry: bool) -> AttemptPeriod:
        if self.periods:
            latest = self.periods[-1]
            if at_ms - latest.first_ms < PERIOD_MS or (is_retry and not latest.messages):
                latest.last_ms = at_ms
                return latest
        self.periods.append(AttemptPeriod(first_ms=at_ms, last_ms=at_ms))
        del self.periods[:-PERIODS_MAX]
        return self.periods[-1]


def exception_in(error: str) -> str:
    """Return the exception's class in a message's stored error, or "" if it names none."""
    if (encrypted := parse_error(error)) is not None:
        return encrypted[0]
    match = _EXCEPTION.match(error)
    return match[1] if match else ""


def known_fields(cls: type[Any], data: Mapping[str, Any]) -> dict[str, Any]:
    """Return the items of `data` for which the dataclass `cls` has a field."""
    return {name: value for name, value in data.items() if name in cls.__dataclass_fields__}
