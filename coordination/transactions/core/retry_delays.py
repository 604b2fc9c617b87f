"""How long a participant that has failed before its vote waits for its next attempt."""

from coordination.kernel.backoff import backoff_ms

BASE_MS = 50
CAP_MS = 5_000
OUTAGE_ATTEMPTS = 20
"""After this many attempts, which take about a minute, the delay may grow to `OUTAGE_CAP_MS`."""
OUTAGE_CAP_MS = 30_000


def delay_ms(attempt: int, *, remaining_ms: int | None, uniform: float) -> int:
    """Return the delay after a failed attempt. `remaining_ms` is None if no deadline ends them."""
    cap_ms = CAP_MS if attempt <= OUTAGE_ATTEMPTS else OUTAGE_CAP_MS
    delay = backoff_ms(attempt, base_ms=BASE_MS, cap_ms=cap_ms, uniform=uniform)
    return delay if remaining_ms is None else min(delay, remaining_ms // 2)
