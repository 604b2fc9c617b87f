"""How much of a lease a waiter may trust from a Redis handover notification."""

from coordination.locks.core.types import AcquiredLease, Blocked, LastPoll
from coordination.locks.stores.redis.handover import parse_handover

ANSWERED_US = 1_800_000_000_000_000
CLAIM_US = 1_500_000


def message(*, after_us: int) -> bytes:
    """Return a notification published `after_us` after the last poll, by the Redis clock."""
    at = ANSWERED_US + after_us
    return b"%d %d %d %d  0" % (at, at, at + CLAIM_US, at)


def believed(told: bytes, *, now: float, asked_at: float = 100.0) -> AcquiredLease | None:
    asked = LastPoll(Blocked(position=1, retry_after_ms=1_000, now_us=ANSWERED_US), asked_at)
    return parse_handover(told, asked, now=now)


def test_lease_start_is_estimated_from_the_last_poll() -> None:
    taken = believed(message(after_us=300_000), now=100.5)

    assert taken is not None
    assert taken.sent_at == 100.3
    assert taken.granted.until_us - taken.granted.now_us == CLAIM_US


def test_delayed_notification_is_ignored() -> None:
    assert believed(message(after_us=300_000), now=101.2) is not None
    assert believed(message(after_us=300_000), now=101.4) is None


def test_redis_clock_jump_does_not_extend_the_lease() -> None:
    taken = believed(message(after_us=3_600_000_000), now=100.5)

    assert taken is not None
    assert taken.sent_at == 100.5


def test_notification_older_than_the_last_poll_is_ignored() -> None:
    assert believed(message(after_us=-1), now=100.5) is None
    assert believed(message(after_us=0), now=100.5) is None


def test_empty_notification_requires_a_poll() -> None:
    assert believed(b"", now=100.5) is None
