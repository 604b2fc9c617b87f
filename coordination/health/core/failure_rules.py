"""The first question about all work, be it commits, tasks or messages: does it mostly fail?

The rule looks at the last minute of work, however long ago that was. A backoff therefore does not
clear a failure, and the retries of a few bad messages do not outweigh a good run. A commit counts
as a message with one attempt.

Work begins to fail when:

- over `SHARE` of the attempts have failed, at least `FAILURES_MIN` times, in `NAME_MESSAGES_MIN`
  messages of one name or `MESSAGES_MIN` of all names together;
- `FAILURES_MIN` messages have failed since the last success;
- `SILENCES_MIN` deadlines were missed since the last success, which is `NO_SUCCESS_MS` old; or
- one message has crashed its worker or lost its lease `SILENCES_MIN` times, until `CRASH_MS` later.

So that a short failover raises no alarm, the first two are confirmed only after `CONFIRM_MS`, or
once they have left `FAILURES_MIN` dead letters. The failure ends when:

- no more than `SHARE_TO_CLEAR` of the attempts fail;
- `MESSAGES_MIN` successes and `RECOVERY_MS` follow the last failure, or `GOOD_RUN` successes if one
  or two messages still fail;
- no retry has been due for `RETRY_GRACE_MS`, or failed commits expire (see `commit_histories`); or
- the queue is emptied and gets no more dead letters, which `attempt_problems` checks.
"""

from collections import Counter, defaultdict
from collections.abc import Sequence
from dataclasses import dataclass, replace
from itertools import takewhile
from typing import Final

from coordination.health.thresholds import RECONNECT_MS
from coordination.queues.core.attempt_history import AttemptHistory, AttemptPeriod, FailedAttempt

WINDOW_MS: Final = 60_000
CONFIRM_MS = 30_000
"""How long ago the failures must have begun. A failover or a restart takes less."""
RECOVERY_MS = 15_000
"""How long ago the last failure must be, for later successes to end the problem."""
BURST_MS = 5_000
"""Failures within this time are one event, and do not show that later work would fail."""
RETRY_GRACE_MS: Final = 300_000
"""How long after the last retry was due the failures still count. That retry may be slow."""
MESSAGES_MIN: Final = 3
"""Fewer messages show neither failing work nor its recovery."""
NAME_MESSAGES_MIN: Final = 5
"""How many messages show that one name fails beside others that work."""
FAILURES_MIN: Final = 5
SHARE: Final = 0.6
SHARE_TO_CLEAR: Final = 0.5
STOPPED_STREAK: Final = 10
GOOD_RUN: Final = 10
"""This many successes end the problem even though one or two messages still fail."""
SILENCES_MIN: Final = 3
"""So many missed deadlines in a row, or crashes of one message, are never normal."""
DEADLINE_MS: Final = 10_000
"""The default deadline of a transaction."""
NO_SUCCESS_MS: Final = 10_000
CRASH_MS: Final = 120_000
"""How long after its last crash a message is reported."""


@dataclass(frozen=True, slots=True, kw_only=True)
class WorkFailure:
    """The evidence that work is failing."""

    failed: int
    attempts: int
    since_ms: int
    lasting_ms: int
    """See `lasting_until_ms`."""
    waited_ms: int
    """How long the failed work may have waited before it failed."""
    is_stopped: bool
    """Whether many messages have failed since the last success."""
    is_final: bool
    """Whether the last failure left a dead letter."""
    is_dead_lettering: bool
    """Whether it did so just now. The queue may look empty, if its dead letters have a consumer."""
    is_confirmed: bool = True
    """False while a failover or a restart could still explain the failures."""
    is_burst: bool = False
    """Whether the messages became dead letters all at once, and nothing has failed since."""
    names: tuple[str, ...]
    """The failing tasks, handlers or commits, worst first."""
    error: str
    """The usual error of the first of them."""

    @property
    def evidence_ms(self) -> int:
        """A cause that had ended before this time does not explain the failures."""
        return max(self.since_ms, self.lasting_ms) - self.waited_ms


def find_failure(
    histories: Sequence[AttemptHistory], *, now_ms: int, is_ongoing: bool
) -> WorkFailure | None:
    """Return the evidence if the work of any one name mostly fails, or all of it together."""
    by_name = defaultdict(list)
    for history in histories:
        by_name[history.task].append(history)
    of_names = [
        _mostly_fails(of_name, NAME_MESSAGES_MIN, now_ms=now_ms, is_ongoing=is_ongoing)
        for of_name in by_name.values()
    ]
    candidates = [
        *(_misses_deadlines(part, now_ms) for part in (*by_name.values(), histories)),
        *of_names,
        _mostly_fails(histories, MESSAGES_MIN, now_ms=now_ms, is_ongoing=is_ongoing),
        _keeps_crashing(histories, now_ms),
    ]
    found = [failure for failure in candidates if failure is not None]
    found = [failure for failure in found if failure.is_confirmed] or found
    if not found:
        return None
    found.sort(
        key=lambda failure: (not failure.is_burst, failure.is_stopped, failure.failed), reverse=True
    )
    names = dict.fromkeys(name for failure in found for name in failure.names)
    return replace(found[0], names=tuple(names))


def usual_failure(failures: Sequence[FailedAttempt]) -> tuple[str, str]:
    """Return the most frequent name and error, or two empty strings."""
    culprits = Counter((failure.task, failure.exception) for failure in failures)
    return culprits.most_common(1)[0][0] if culprits else ("", "")


def lasting_until_ms(failed_ms: Sequence[int]) -> int:
    """Return the latest time after which several of the failures came, once all had reconnected."""
    return min(sorted(failed_ms)[-MESSAGES_MIN:]) - RECONNECT_MS


def _evidence(failures: Sequence[FailedAttempt], now_ms: int) -> WorkFailure:
    last = max(failures, key=lambda failure: failure.at_ms)
    name, error = usual_failure(failures)
    return WorkFailure(
        failed=len(failures),
        attempts=len(failures),
        since_ms=min(failure.at_ms for failure in failures),
        lasting_ms=lasting_until_ms([failure.at_ms for failure in failures]),
        waited_ms=DEADLINE_MS if any(failure.has_missed_deadline for failure in failures) else 0,
        is_stopped=False,
        is_final=last.is_final,
        is_dead_lettering=last.is_final and now_ms - last.at_ms < CONFIRM_MS,
        names=(name,) if name else (),
        error=error,
    )


def _current_failures(histories: Sequence[AttemptHistory], now_ms: int) -> list[FailedAttempt]:
    """Return the latest failures, or none once all of them have expired."""
    if any(history.failures and now_ms <= history.due_ms + RETRY_GRACE_MS for history in histories):
        return [failure for history in histories for failure in history.failures]
    return []


def _misses_deadlines(histories: Sequence[AttemptHistory], now_ms: int) -> WorkFailure | None:
    periods = [period for history in histories for period in history.periods]
    done_ms = max((period.last_ms for period in periods if period.succeeded), default=0)
    missed = [
        failure
        for failure in _current_failures(histories, now_ms)
        if failure.has_missed_deadline and failure.at_ms > done_ms
    ]
    if len(missed) < SILENCES_MIN or now_ms - done_ms < NO_SUCCESS_MS:
        return None
    return replace(_evidence(missed, now_ms), is_stopped=True)


def _keeps_crashing(histories: Sequence[AttemptHistory], now_ms: int) -> WorkFailure | None:
    """Find a message that kills its workers, which interrupts their other work as well."""
    by_message = defaultdict(list)
    for failure in _current_failures(histories, now_ms):
        if failure.crashes:
            by_message[failure.message].append(failure)
    for failures in by_message.values():
        count = len({attempt for failure in failures for attempt in failure.crashes})
        is_recent = any(now_ms - failure.at_ms < CRASH_MS for failure in failures)
        if count >= SILENCES_MIN and is_recent:
            # No consumer is left to report that the last crash has made a dead letter.
            return replace(_evidence(failures, now_ms), failed=count, attempts=count, is_final=True)
    return None


def _mostly_fails(
    histories: Sequence[AttemptHistory], messages_min: int, *, now_ms: int, is_ongoing: bool
) -> WorkFailure | None:
    failures = _current_failures(histories, now_ms)
    if not failures:
        return None
    last_failure = max(failures, key=lambda failure: failure.at_ms)
    periods = [period for history in histories for period in history.periods]
    periods.sort(key=lambda period: -period.last_ms)
    if _has_recovered(periods, failed_ms=last_failure.at_ms, now_ms=now_ms):
        return None
    if _has_mostly_recovered(periods, failures, now_ms):
        return None

    window = _last_minute_of_work(periods)
    start_ms = min(period.first_ms for period in window)
    recent = [failure for failure in failures if failure.at_ms >= start_ms]
    streak = _failure_streak(periods, now_ms)
    if not recent or max(streak, len({failure.message for failure in recent})) < messages_min:
        return None
    failed = sum(period.failed for period in window)
    attempts = failed + sum(period.succeeded for period in window)
    share = SHARE_TO_CLEAR if is_ongoing else SHARE
    if failed < FAILURES_MIN or failed <= share * attempts:
        if streak < FAILURES_MIN:
            return None
        failed = attempts = streak

    bad_run = takewhile(lambda period: period.failed > period.succeeded, periods)
    failing = [period for period in (*window, *bad_run) if period.failed]
    since_ms = min((period.first_ms for period in failing), default=last_failure.at_ms)
    dead = sum(at_ms >= start_ms for history in histories for at_ms in history.dead_ms)
    is_harm_done = dead >= FAILURES_MIN
    has_retries = any(period.failed > period.failed_first for period in window)
    is_burst = is_harm_done and not has_retries and last_failure.at_ms - since_ms < BURST_MS
    if is_burst and now_ms - last_failure.at_ms < BURST_MS and not is_ongoing:
        return None  # it may be the start of lasting failures, which must not alert twice
    # An outage that has ended must not be confirmed while its retries are still to come.
    has_resumed = _successes_since(periods, last_failure.at_ms) >= MESSAGES_MIN
    lasted_ms = (last_failure.at_ms if has_resumed else now_ms) - _onset_ms(failing, since_ms)
    return replace(
        _evidence(recent, now_ms),
        failed=failed,
        attempts=attempts,
        since_ms=since_ms,
        is_burst=is_burst and not is_ongoing,
        is_stopped=streak >= STOPPED_STREAK,
        is_confirmed=is_ongoing or is_harm_done or lasted_ms >= CONFIRM_MS,
    )


def _onset_ms(failing: Sequence[AttemptPeriod], since_ms: int) -> int:
    """Return when messages began to fail widely. An earlier bad one must not prolong an outage."""
    wide = [period for period in failing if 2 * period.failed_first > period.succeeded]
    return min((period.first_ms for period in wide), default=since_ms)


def _has_recovered(periods: Sequence[AttemptPeriod], *, failed_ms: int, now_ms: int) -> bool:
    successes = _successes_since(periods, failed_ms)
    return successes >= MESSAGES_MIN and now_ms - failed_ms >= RECOVERY_MS


def _successes_since(periods: Sequence[AttemptPeriod], failed_ms: int) -> int:
    return sum(period.success_streak for period in periods if period.last_ms >= failed_ms)


def _has_mostly_recovered(
    periods: Sequence[AttemptPeriod], failures: Sequence[FailedAttempt], now_ms: int
) -> bool:
    """Return whether a good run has followed the failures of all but one or two messages."""
    oldest_first = sorted(failures, key=lambda failure: failure.at_ms)
    last_failed_ms = {failure.message: failure.at_ms for failure in oldest_first}
    failed_ms = min(sorted(last_failed_ms.values())[-MESSAGES_MIN:])
    successes = sum(
        period.succeeded if period.first_ms > failed_ms else period.success_streak
        for period in periods
        if period.last_ms >= failed_ms
    )
    return successes >= GOOD_RUN and now_ms - failed_ms >= RECOVERY_MS


def _last_minute_of_work(newest_first: Sequence[AttemptPeriod]) -> list[AttemptPeriod]:
    """Return the periods from a minute before the last few messages until now."""
    messages = 0
    for period in newest_first:
        messages += period.messages
        if messages >= MESSAGES_MIN:
            return [other for other in newest_first if other.last_ms > period.last_ms - WINDOW_MS]
    return list(newest_first)


def _failure_streak(newest_first: Sequence[AttemptPeriod], now_ms: int) -> int:
    """Return how many messages have failed since the last success, or 0 if that is recent."""
    streak = 0
    for period in newest_first:
        streak += period.failure_streak
        if period.succeeded:
            return streak if now_ms - period.last_ms >= CONFIRM_MS else 0
    return streak
