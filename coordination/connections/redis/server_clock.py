"""Converts a timeout into a deadline on the Redis server's clock, and makes keys expire."""

from collections.abc import Callable

from coordination.connections.redis.store import RedisStore
from coordination.runtime.retry import retry_if_unknown


def deadline_us(store: RedisStore, remaining_ms: Callable[[], int], *, of: str) -> int:
    """Return a deadline `remaining_ms()` from now, in microseconds on the Redis server's clock.

    Network delay can make the result earlier than the true deadline, but never later. The time is
    read from the server that holds the key `of`. Raises StoreUnavailable or OutcomeUnknown.
    """
    seconds, microseconds = retry_if_unknown(
        lambda deadline_ms: store.call_at_key(of, "TIME", deadline_ms=deadline_ms),
        deadline_ms=store.deadline_ms,
    )
    # Read the remaining time after the clock, so that a pause can only make the deadline earlier.
    return int(seconds) * 1_000_000 + int(microseconds) + remaining_ms() * 1_000


def expire_key(store: RedisStore, key: str, after_ms: int) -> None:
    """Make a key expire after `after_ms`. Raises StoreUnavailable or OutcomeUnknown."""
    retry_if_unknown(
        lambda deadline_ms: store.call("PEXPIRE", key, after_ms, deadline_ms=deadline_ms),
        deadline_ms=store.deadline_ms,
    )
