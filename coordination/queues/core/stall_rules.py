"""Decides when a queue is stalled: its messages keep being released because they cannot start.

Times are seconds on the consumer's monotonic clock.
"""

from collections.abc import Collection, Mapping
from dataclasses import dataclass, fields, replace
from typing import Any, Final, Self

STALL_S = 30.0
"""How long the releases must go on. A failover or a restart takes less."""
QUIET_S: Final = 10.0
"""A streak ends once the next release is this late."""
HELD_S_MAX: Final = 60.0
"""The longest that a consumer tries to start a message. Any further time, it was frozen."""
OVERRUN_S = 10.0
"""How long a thread may outlive its timeout before it is reported."""
HUNG_MS = 30_000
USUAL_FACTOR: Final = 2
"""A pause is overdue only once it has taken this many times as long as the longest recent one."""


def is_overdue(pause_ms: float, *, usual_ms: float) -> bool:
    """Return whether an attempt that has made no progress for this long probably hangs."""
    return pause_ms >= max(HUNG_MS, USUAL_FACTOR * usual_ms)


@dataclass(frozen=True, slots=True, kw_only=True)
class BusyConsumer:
    """A consumer's report that none of its threads has been free for a while."""

    queue: str
    task: str
    """The task or handler that occupies most of the threads."""
    threads: int
    ms: int
    """How long ago one of the attempts last started or made progress."""
    usual_ms: int = 0
    """About the longest pause after which one of the running tasks has recently gone on."""
    has_timeout: bool = False
    advancing: int = 0
    """How many of the attempts report progress. Earlier releases send neither count."""
    overdue: int = 0
    """How many of them have made none for too long."""


@dataclass(frozen=True, slots=True, kw_only=True)
class QueueStall:
    """A consumer's report of messages that it keeps releasing."""

    queue: str
    """The queue, as `<store> <queue name>`."""
    error: str
    """Why the messages cannot start."""
    ms: int
    """How long the stall has lasted."""
    postponed: str = ""
    """Instead of an error: the message that its handler has postponed for longest."""
    is_notice: bool = False
    task: str = ""
    overrunning: int = 0
    """How many threads still run although their attempts have timed out."""

    @classmethod
    def from_json(cls, data: Mapping[str, Any]) -> Self:
        """Build a stall from its JSON object, ignoring fields that newer versions added."""
        return cls(**{field.name: data[field.name] for field in fields(cls) if field.name in data})


@dataclass(frozen=True, slots=True, kw_only=True)
class ReleaseStreak:
    """A series of releases of messages that one consumer could not start."""

    first_message: str
    error: str
    started_at: float
    last_at: float
    ends_at: float
    others_run: bool = False
    """Whether other messages were attempted meanwhile, so that only the first one counts."""

    def is_stall(self, now: float) -> bool:
        """Return whether the streak goes on, and has lasted long enough to be reported."""
        return now < self.ends_at and self.last_at - self.started_at >= STALL_S


def after_release(
    streak: ReleaseStreak | None,
    message: str,
    error: str,
    *,
    reserved_at: float,
    now: float,
    delay_s: float = 0,
) -> ReleaseStreak:
    """Return the streak after the consumer has failed to start the message with this id."""
    held_s = min(now - reserved_at, HELD_S_MAX)
    # RabbitMQ may lengthen a delay by half.
    ends_at = now + 1.5 * delay_s + held_s + QUIET_S  # the next try may take as long to fail
    if streak is None or now - held_s >= streak.ends_at:
        return ReleaseStreak(
            first_message=message,
            error=error,
            started_at=now - held_s,
            last_at=now,
            ends_at=ends_at,
        )
    if streak.others_run and message != streak.first_message:
        return streak
    return replace(streak, error=error, last_at=now, ends_at=ends_at)


def after_attempts(
    streak: ReleaseStreak, messages: Collection[str], *, now: float
) -> ReleaseStreak | None:
    """Return what remains of the streak after handlers have run for the messages with these ids."""
    if streak.first_message in messages or now >= streak.ends_at:
        return None
    return replace(streak, others_run=True)
