"""Measures how stale this process's cache reads really were, to verify the staleness bound.

When a change outdates a local copy, the time of the copy's last read is compared with the time of
the change. The read is timed by this process's clock and the change by Redis's clock, so the
comparison needs the offset between the two.

The offset is estimated from pings (sync probes). Each reply contains a Redis time that lies between
sending the ping and receiving the reply. That limits the offset to an interval, which each further
ping narrows.

A read is checked when the next reply arrives. If that reply contradicts the known offset, Redis's
clock was adjusted and the read is not checked.
"""

from __future__ import annotations

from bisect import bisect_right
from collections import deque
from dataclasses import dataclass
from typing import TYPE_CHECKING, Any, Final, NamedTuple

if TYPE_CHECKING:
    from coordination.caches.core.types import LocalCopy

PROBES_MAX: Final = 256
"""How many answered pings to Redis (sync probes) are remembered.

The last ping before a cache read shows how far out of date that read could have been. This is
unknown for a read that came before the oldest remembered ping.
"""
VIOLATIONS_MAX: Final = 5
PENDING_READS_MAX: Final = 1_000
"""The maximum number of possibly stale reads that are queued for checking.

They are checked when Redis answers the next ping (sync probe).
"""
CLOCK_DRIFT: Final = 0.0002
"""The assumed maximum drift between two clocks: 200 µs per second."""


class ClockOffset(NamedTuple):
    """The offset between Redis's clock and this process's monotonic clock, in microseconds.

    The offset is Redis time minus monotonic time. Network delay makes it inexact, so it is stored
    as a lower and an upper limit.
    """

    min_us: float
    max_us: float
    measured_at: float
    """When the offset was measured, in monotonic seconds."""

    @property
    def error_us(self) -> int:
        """The uncertainty of the clock offset, in microseconds: half the distance between its
        limits.
        """
        return round((self.max_us - self.min_us) / 2)

    @classmethod
    def from_probe(cls, at_us: int, sent_at: float, received_at: float) -> ClockOffset:
        """Return the clock offset implied by one round trip during which Redis's clock read
        `at_us`.
        """
        return cls(at_us - received_at * 1e6, at_us - sent_at * 1e6, received_at)

    def narrowed(self, measured: ClockOffset) -> ClockOffset:
        """Combine this estimate of the clock offset with a newer one, to get a more precise
        estimate.

        Return the intersection of the two intervals, after widening this one to allow for clock
        drift. If they do not overlap, Redis's clock was adjusted, and `measured` is returned.
        """
        drift_us = max(0.0, measured.measured_at - self.measured_at) * CLOCK_DRIFT * 1e6
        min_us = max(self.min_us - drift_us, measured.min_us)
        max_us = min(self.max_us + drift_us, measured.max_us)
        return ClockOffset(min_us, max_us, measured.measured_at) if min_us <= max_us else measured


class OutdatedRead(NamedTuple):
    """The last read of a local copy, which may have happened after the key had changed in Redis.

    This record is kept until Redis next answers a ping. The read's staleness is checked then.
    """

    key: bytes
    number: int
    read_at: float
    newest: int
    written_at_us: int
    by_comparison: bool


@dataclass(frozen=True, slots=True, kw_only=True)
class StaleReadEvidence:
    """Evidence of a read that exceeded its staleness bound.

    The field names are stored as JSON keys.
    """

    number: int
    """The ordinal number of this violation among those of its process, starting at 1."""
    key: str
    read: int
    """The version that was read."""
    newest: int
    """A newer version that Redis already had."""
    read_at_us: int
    """The time of the read on the Redis clock, accurate to within `error_us`."""
    written_at_us: int
    """When the newer version was written, on the Redis clock."""
    bound_us: int
    error_us: int
    asked: bool
    """How the process learned that the copy that it had read was outdated.

    True if a spot check against Redis found the newer version, of which no notification had
    arrived. False if the notification arrived too late.
    """

    def as_json(self) -> dict[str, Any]:
        """Return the fields as a JSON-compatible dict."""
        return {name: getattr(self, name) for name in self.__slots__}


class StalenessTracker:
    """Tracks the staleness of the reads of one cache in one process."""

    def __init__(self) -> None:
        self.clock_offset: ClockOffset | None = None
        self.stale = 0
        """How many local copies of cached values were still read after the value had changed."""
        self.violation_count = 0
        """How many local copies were last read when they were more out of date than allowed."""
        self.max_stale_us = self.max_stale_error_us = 0
        """The highest staleness since `reset_max()`, and the uncertainty of that measurement."""
        self.violations: deque[StaleReadEvidence] = deque(maxlen=VIOLATIONS_MAX)
        self._pending_reads: deque[OutdatedRead] = deque(maxlen=PENDING_READS_MAX)
        self._received_at: list[float] = []
        self._fresh_at: list[float] = []

    def reset_max(self) -> None:
        """Reset the highest measured staleness to 0, to start a new reporting period."""
        self.max_stale_us = self.max_stale_error_us = 0

    def record_probe(self, *, sent_at: float, received_at: float, at_us: int) -> None:
        """Use Redis's reply to a ping to check whether recent cache reads were too stale.

        The reply refines the estimated offset to Redis's clock. The staleness of each read that
        `record_outdated` queued is then compared with how stale that read was allowed to be.

        `sent_at` and `received_at` are the ping's times in monotonic seconds. Both are saved for
        `bound_at`, because any local copy that is read after `received_at` was current at
        `sent_at`. `at_us` is the Redis time in the reply.
        """
        measured = ClockOffset.from_probe(at_us, sent_at, received_at)
        offset = measured if self.clock_offset is None else self.clock_offset.narrowed(measured)
        if self.clock_offset is not None and offset is not measured:
            for read in self._pending_reads:
                self._check_read(read, offset)
        self._pending_reads.clear()
        self.clock_offset = offset
        self._received_at.append(received_at)
        self._fresh_at.append(max(sent_at, self._fresh_at[-1] if self._fresh_at else sent_at))
        if len(self._received_at) >= 2 * PROBES_MAX:
            del self._received_at[:PROBES_MAX], self._fresh_at[:PROBES_MAX]

    def reset_clock_offset(self) -> None:
        """Discard the measured offset to Redis's clock: the next ping may reach another server."""
        self.clock_offset = None
        self._pending_reads.clear()

    def bound_at(self, read_at: float) -> float | None:
        """Return how many seconds out of date a local copy read at `read_at` could have been.

        Return None if the read is older than the recorded history.
        """
        position = bisect_right(self._received_at, read_at)
        return read_at - self._fresh_at[position - 1] if position else None

    def record_outdated(
        self, key: bytes, copy: LocalCopy, number: int, at_us: int, *, by_comparison: bool = False
    ) -> None:
        """Queue the last read of an outdated local copy, to check later how stale that read was.

        The change that outdated the copy has sequence number `number` and was made at Redis time
        `at_us`. `by_comparison` means that the change was found by comparing the copy with Redis,
        and no notification announced it. Nothing is queued if the copy already has that version, or
        was last read before the change.
        """
        offset = self.clock_offset
        if offset is None or copy.number >= number:
            return
        if copy.read_at * 1e6 + offset.max_us > at_us:
            self._pending_reads.append(
                OutdatedRead(key, copy.number, copy.read_at, number, at_us, by_comparison)
            )

    def _check_read(self, read: OutdatedRead, offset: ClockOffset) -> None:
        read_us = read.read_at * 1e6
        stale_us = round(read_us + (offset.min_us + offset.max_us) / 2 - read.written_at_us)
        if stale_us <= 0:
            return
        self.stale += 1
        if stale_us > self.max_stale_us:
            self.max_stale_us, self.max_stale_error_us = stale_us, offset.error_us
        bound = self.bound_at(read.read_at)
        # Use the lower end of the offset, so that clock error alone never counts as a violation.
        if bound is None or read_us + offset.min_us - read.written_at_us <= bound * 1e6:
            return
        self.violation_count += 1
        self.violations.append(
            StaleReadEvidence(
                number=self.violation_count,
                key=read.key.decode(errors="replace"),
                read=read.number,
                newest=read.newest,
                read_at_us=read.written_at_us + stale_us,
                written_at_us=read.written_at_us,
                bound_us=round(bound * 1e6),
                error_us=offset.error_us,
                asked=read.by_comparison,
            )
        )
