"""A circuit breaker as a pure state machine.

    CLOSED ── FAILURES_MAX failures in a row ──▶ OPEN ── its pause is over ──▶ PROBING
       ▲                                          ▲                             │  │
       └──────────── a success, or an operator ───┼─────────────────────────────┘  │
                                                  └──────── the probe failed ◀─────┘

An open breaker rejects all calls for a pause, and then allows one trial call (the probe). Other
calls are rejected while the probe runs. The pause doubles after each failed probe. A probe that
never reports its result, because its process was killed, expires after `PROBE_MS`.
"""

from dataclasses import dataclass, replace
from enum import StrEnum

from coordination.kernel.backoff import backoff_ms

FAILURES_MAX = 5
PAUSE_BASE_MS, PAUSE_CAP_MS = 1_000, 30_000
PROBE_MS = 15_000


class BreakerState(StrEnum):
    CLOSED = "closed"
    """All calls are allowed."""
    OPEN = "open"
    """No call is allowed until the breaker's cool-down period ends at `Breaker.until_ms`."""
    PROBING = "probing"
    """One call is allowed, and its result decides the next state. Also known as half-open."""


class BreakerEvent(StrEnum):
    """An event that can change a circuit breaker's state, such as a failed call."""

    REQUESTED = "asked"
    """A caller wants to make a call."""
    FAILED = "failed"
    """An allowed call got no response."""
    SUCCEEDED = "succeeded"
    """An allowed call got a response, whatever its content."""
    SKIPPED = "left"
    """The breaker allowed a call, but the caller did not make it."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Breaker:
    """The state of one circuit breaker. Times are milliseconds on the caller's monotonic clock."""

    state: BreakerState = BreakerState.CLOSED
    failures: int = 0
    """The number of consecutive failed calls. The breaker opens when it reaches `FAILURES_MAX`."""
    pauses: int = 0
    """How many times in a row the breaker has opened. Each time, it stays open twice as long."""
    since_ms: int = 0
    """The time of the first of the consecutive failures."""
    until_ms: int = 0
    """When an open breaker allows a trial call (probe), or when a running probe expires."""


def step(
    breaker: Breaker, event: BreakerEvent, *, now_ms: int, uniform: float
) -> tuple[Breaker, bool]:
    """Apply `event` to the circuit breaker, and return `(new state, is_allowed)`.

    For a REQUESTED event, `is_allowed` says whether the call may proceed. It is False for all other
    events. `uniform` is a random number in [0, 1), which the caller supplies for jitter.
    """
    if event is BreakerEvent.REQUESTED:
        return _on_requested(breaker, now_ms)
    if event is BreakerEvent.SUCCEEDED:
        return Breaker(), False
    if event is BreakerEvent.SKIPPED:
        return _on_skipped(breaker, now_ms), False
    return _on_failed(breaker, now_ms, uniform), False


def _on_requested(breaker: Breaker, now_ms: int) -> tuple[Breaker, bool]:
    if breaker.state is BreakerState.CLOSED:
        return breaker, True
    if now_ms < breaker.until_ms:
        return breaker, False
    return replace(breaker, state=BreakerState.PROBING, until_ms=now_ms + PROBE_MS), True


def _on_skipped(breaker: Breaker, now_ms: int) -> Breaker:
    if breaker.state is BreakerState.PROBING:
        return replace(breaker, state=BreakerState.OPEN, until_ms=now_ms)
    return breaker


def _on_failed(breaker: Breaker, now_ms: int, uniform: float) -> Breaker:
    if breaker.state is BreakerState.OPEN:
        return breaker  # the call started before the breaker opened
    failures = breaker.failures + 1
    since_ms = now_ms if breaker.failures == 0 else breaker.since_ms
    if breaker.state is BreakerState.CLOSED and failures < FAILURES_MAX:
        return replace(breaker, failures=failures, since_ms=since_ms)
    pauses = breaker.pauses + 1
    pause_ms = backoff_ms(pauses, base_ms=PAUSE_BASE_MS, cap_ms=PAUSE_CAP_MS, uniform=uniform)
    return Breaker(
        state=BreakerState.OPEN,
        failures=min(failures, FAILURES_MAX),
        pauses=pauses,
        since_ms=since_ms,
        until_ms=now_ms + pause_ms,
    )
