"""Estimates the ZooKeeper leader's time from the timestamps that it puts on writes."""

from coordination.runtime import clock

MAX_AGE_S = 5.0
"""How long a write's timestamp may be used to estimate the ZooKeeper leader's time.

After that, the leader's clock and the local clock may have drifted apart or been adjusted.
"""


class LeaderClock:
    """Estimates the current time on the ZooKeeper leader's clock, in milliseconds.

    The estimate is a lower and an upper bound, based on the timestamp of the latest write.
    """

    def __init__(self) -> None:
        self._stamp = (0, 0.0, 0.0)
        self._valid = False

    def invalidate(self) -> None:
        """Discard the estimate of the ZooKeeper leader's time.

        The next connection may have a different leader, with a different clock.
        """
        self._valid = False

    def record(self, stamp_ms: int, *, sent_at: float) -> None:
        """Update the estimate of the ZooKeeper leader's time from a write that just completed.

        `stamp_ms` is the timestamp that the leader put on the write, and `sent_at` is the local
        monotonic time at which the write was sent.
        """
        self._stamp = (stamp_ms, sent_at, clock.monotonic())
        self._valid = True

    @property
    def known(self) -> bool:
        """Whether the ZooKeeper leader's time can be estimated.

        That needs a timestamp from a write in the last `MAX_AGE_S` seconds, which `invalidate()`
        has not discarded.
        """
        return self._valid and clock.monotonic() - self._stamp[2] < MAX_AGE_S

    def at_least(self) -> int:
        """Return a lower bound for the ZooKeeper leader's current time, in milliseconds.

        Use it to decide that a lock's lease has expired.
        """
        stamp_ms, _, received_at = self._stamp
        return stamp_ms + int((clock.monotonic() - received_at) * 1000)

    def at_most(self) -> int:
        """Return an upper bound for the ZooKeeper leader's current time, in milliseconds.

        Use it to decide how long a lock's lease has left.
        """
        stamp_ms, sent_at, _ = self._stamp
        return stamp_ms + 1 + int((clock.monotonic() - sent_at) * 1000)
