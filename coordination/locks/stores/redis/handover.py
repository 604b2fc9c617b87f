"""Lets a waiter start work as soon as Redis passes it a released lock (a handover).

The notification carries a short provisional lease (HANDOVER_TTL_MS in `prelude.lua`). The waiter
starts work on that lease and sends a renewal, which confirms the handover and extends the lease to
its full TTL. The reply is read later, so the waiter does not block on it. If the renewal never
reaches Redis, the provisional lease expires.
"""

from typing import Any

from coordination.connections.redis.pending_replies import PendingScript
from coordination.locks.core.types import AcquiredLease, Granted, LastPoll

MIN_SECONDS_LEFT = 0.5
"""The minimum lease time that must remain for a waiter to start using a lock handed to it.

Redis hands a released lock to the next waiter with a short provisional lease. If less than this
remains of that lease, the waiter asks Redis for the lock instead.
"""


class RedisConfirmation:
    """A waiter's call to confirm a lock that was handed to it. The reply has not been read yet."""

    def __init__(
        self, pending_reply: PendingScript, *, sent_at: float, presence: str | None
    ) -> None:
        """Wrap the unread reply to the renewal that confirms a lock handed to this waiter.

        `sent_at` is the monotonic time, measured just before the renewal was sent.
        """
        self._pending_reply = pending_reply
        self._sent_at = sent_at
        self._presence = presence

    def read(self, *, timeout_s: float) -> AcquiredLease | None:
        """Read the reply to the renewal that confirms a lock handed to this waiter.

        Return the lease, now at its full TTL, or None if the reply does not arrive within
        `timeout_s` or contains no lease.
        """
        held = parse_lease(self._pending_reply.reply(timeout_s), self._presence)
        return None if held is None else AcquiredLease(held, self._sent_at)


def parse_handover(
    message: bytes, last_poll: LastPoll, *, now: float, presence: str | None = None
) -> AcquiredLease | None:
    """Return the short lease contained in a notification that the lock was handed to a waiter.

    Return None if the notification contains no lease, is older than the waiter's last poll, or has
    less than `MIN_SECONDS_LEFT` of its lease left.

    The notification may have been delayed, so the start of the lease is estimated conservatively on
    the local monotonic clock: the time of the last poll, plus the time that passed on the Redis
    clock between that poll and the handover. The estimate is capped at `now` in case the Redis
    clock was set forward.
    """
    held = parse_lease(message, presence) if message else None
    if held is None:
        return None
    since_poll_s = (held.now_us - last_poll.result.now_us) / 1_000_000
    if since_poll_s <= 0:
        return None  # the last poll is newer than this notification
    started_at = min(now, last_poll.sent_at + since_poll_s)
    lease = AcquiredLease(held, started_at)
    return lease if seconds_left(lease, now=now) >= MIN_SECONDS_LEFT else None


def seconds_left(lease: AcquiredLease, *, now: float) -> float:
    """Return the seconds left of a lease at the monotonic time `now`."""
    return lease.sent_at + (lease.granted.until_us - lease.granted.now_us) / 1_000_000 - now


def parse_lease(reply: Any, presence: str | None = None) -> Granted | None:
    """Parse the output of `granted_reply` in `prelude.lua`. Return None for any other reply."""
    if not isinstance(reply, bytes):
        return None
    token, since, until, now, revoked, index = reply.split(b" ")
    return Granted(
        token=int(token),
        since_us=int(since),
        until_us=int(until),
        now_us=int(now),
        revoked_at_us=int(revoked) if revoked else None,
        index=int(index),
        presence=presence,
    )
