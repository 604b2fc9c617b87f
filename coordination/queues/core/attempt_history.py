"""A short history of the attempts that one process has made at one task or handler.

Times are milliseconds on any one clock. Field names are stored JSON keys.
"""

from __future__ import annotations

import re
from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field, replace
from enum import Enum, auto
from typing import Any, Final

from coordination.kernel.http_statuses import with_http_status
from coordination.queues.core.encrypted_formats import parse_error
from coordination.queues.core.retry_samples import DISTANT_MS, AwaitedRetry, with_retry

PERIOD_MS: Final = 10_000
PERIODS_MAX: Final = 8
FAILURES_MAX: Final = 5
RECOVERED_MAX: Final = 10
SKIPS_MAX: Final = 7
SKIP_SPACING_MS: Final = 50_000
USUAL_DECAY: Final = 0.8
"""How much of the longest duration remains after each further success."""
_EXCEPTION: Final = re.compile(r"([A-Za-z_]\w{0,99}): ")


class AttemptEnding(Enum):
    """How an attempt has ended. Only `DONE` and `FAILED` count towards the share of failures."""

    DONE = auto()
    REFUSED = auto()
    """The handler has rejected the message on purpose."""
    SKIPPED = auto()
    """`@locked` has not called the handler, because the lock was busy."""
    STOPPED = auto()
    """An operator or the project's code has stopped the handler."""
    FAILED = auto()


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
    recovered: int = 0
    """How many of the successes were retries."""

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
    """Only the class and any HTTP status: the text may quote data, and alerts leave the project."""
    is_final: bool = False
    crashes: Sequence[int] = ()
    """The numbers of the message's attempts whose process died, or whose lease expired."""
    has_missed_deadline: bool = False
    """Whether this is a transaction for which a participant has not answered."""


@dataclass(slots=True, kw_only=True)
class AttemptHistory:
    """The latest periods and failed messages, oldest first."""

    queue: str
    """The queue, as `<store> <queue name>`."""
    due_ms: int
    """When the last retry that this process has scheduled is due."""
    periods: list[AttemptPeriod] = field(default_factory=list)
    failures: list[FailedAttempt] = field(default_factory=list)
    task: str = ""
    """The task or handler. Earlier releases send neither this nor the following fields."""
    usual_ms: int = 0
    """About the longest that a recent successful attempt has taken."""
    refused_ms: int | None = None
    """When the handler last rejected a message on purpose."""
    dead_ms: list[int] = field(default_factory=list)
    """When the latest failures left dead letters."""
    skipped_ms: list[int] = field(default_factory=list)
    """When some of the runs since the last success were skipped."""
    usual_pause_ms: int = 0
    """About the longest that a recent successful attempt has gone without progress."""
    advanced_ms: int | None = None
    """When a running attempt was last seen to make progress."""
    retries: list[AwaitedRetry] = field(default_factory=list)
    """A sample of the retries that this process has scheduled. Another may have run them."""
    recovered_ms: dict[str, int] = field(default_factory=dict)
    """When the latest retries succeeded, by message."""

    def add_successes(self, count: int, *, at_ms: int) -> None:
        """Count acked messages."""
        period = self._period(at_ms, is_retry=False)
        period.succeeded += count
        period.success_streak += count
        period.failure_streak = 0
        self.skipped_ms.clear()

    def add_recovery(self, message: str, *, at_ms: int) -> None:
        """Count an acked message that had failed before."""
        self.add_successes(1, at_ms=at_ms)
        self.periods[-1].recovered += 1
        self.recovered_ms = dict([*self.recovered_ms.items(), (message, at_ms)][-RECOVERED_MAX:])
        self.retries = [retry for retry in self.retries if retry.message != message]

    def add_duration(self, *, run_s: float, pause_s: float) -> None:
        """Note how long a successful attempt has taken, and its longest time without progress."""
        self.usual_ms = int(max(run_s * 1000, self.usual_ms * USUAL_DECAY))
        self.usual_pause_ms = int(max(pause_s * 1000, self.usual_pause_ms * USUAL_DECAY))

    def add_skip(self, *, at_ms: int) -> None:
        """Note a run that `@locked` has skipped."""
        if not self.skipped_ms or at_ms - self.skipped_ms[-1] >= SKIP_SPACING_MS:
            self.skipped_ms = [*self.skipped_ms, at_ms][-SKIPS_MAX:]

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
        if is_retry or delay_ms > DISTANT_MS:
            self._sample_retry(failure, due_ms=failure.at_ms + wait_ms)
        if failure.is_final:
            self.dead_ms = [*self.dead_ms, failure.at_ms][-FAILURES_MAX:]
        for earlier in self.failures:
            if earlier.message == failure.message and failure.crashes:
                crashes = [*earlier.crashes, *failure.crashes][-FAILURES_MAX:]
                failure = replace(failure, crashes=crashes)
        others = [other for other in self.failures if other.message != failure.message]
        self.failures = [*others, failure][-FAILURES_MAX:]

    def shifted(self, ms: int) -> AttemptHistory:
        """Return a copy for a clock that is `ms` ahead."""
        return replace(
            self,
            refused_ms=None if self.refused_ms is None else self.refused_ms + ms,
            advanced_ms=None if self.advanced_ms is None else self.advanced_ms + ms,
            dead_ms=[at_ms + ms for at_ms in self.dead_ms],
            skipped_ms=[at_ms + ms for at_ms in self.skipped_ms],
            due_ms=self.due_ms + ms,
            periods=[
                replace(period, first_ms=period.first_ms + ms, last_ms=period.last_ms + ms)
                for period in self.periods
            ],
            failures=[replace(failure, at_ms=failure.at_ms + ms) for failure in self.failures],
            retries=[retry.shifted(ms) for retry in self.retries],
            recovered_ms={message: at_ms + ms for message, at_ms in self.recovered_ms.items()},
        )

    def compacted(self) -> AttemptHistory:
        """Return the history with at most two periods if none has failed, for a small heartbeat."""
        if not self.periods or any(period.failed for period in self.periods):
            return self
        *earlier, latest = self.periods
        start_ms = latest.last_ms - PERIODS_MAX * PERIOD_MS
        earlier = [period for period in earlier if period.first_ms > start_ms]
        if len(earlier) <= 1:
            return self
        count = sum(period.succeeded for period in earlier)
        merged = replace(
            earlier[0],
            last_ms=earlier[-1].last_ms,
            succeeded=count,
            success_streak=count,
            recovered=sum(period.recovered for period in earlier),
        )
        return replace(self, periods=[merged, latest])

    @classmethod
    def from_json(cls, data: Mapping[str, Any]) -> AttemptHistory:
        """Build a history from its JSON object, ignoring fields that newer versions added."""
        return replace(
            cls(**known_fields(cls, data)),
            periods=[AttemptPeriod(**known_fields(AttemptPeriod, row)) for row in data["periods"]],
            failures=[
                FailedAttempt(**known_fields(FailedAttempt, row)) for row in data["failures"]
            ],
            retries=[
                AwaitedRetry(**known_fields(AwaitedRetry, row)) for row in data.get("retries", ())
            ],
        )

    def _sample_retry(self, failure: FailedAttempt, *, due_ms: int) -> None:
        message = failure.message
        earlier_ms = [retry.first_ms for retry in self.retries if retry.message == message]
        earlier_ms += [other.at_ms for other in self.failures if other.message == message]
        others = [retry for retry in self.retries if retry.message != message]
        newest = AwaitedRetry(
            message=message,
            first_ms=min(earlier_ms, default=failure.at_ms),
            last_ms=failure.at_ms,
            due_ms=due_ms,
            exception=failure.exception,
        )
        self.retries = others if failure.is_final else with_retry(others, newest)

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
    """Return the class and HTTP status in a message's stored error, or "" if it names none."""
    if (encrypted := parse_error(error)) is not None:
        return encrypted[0]
    match = _EXCEPTION.match(error)
    return with_http_status(match[1], error) if match else ""


def known_fields(cls: type[Any], data: Mapping[str, Any]) -> dict[str, Any]:
    """Return the items of `data` for which the dataclass `cls` has a field."""
    return {name: value for name, value in data.items() if name in cls.__dataclass_fields__}
