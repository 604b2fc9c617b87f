"""The near cache: one process's in-memory copies of cached values, and when they were last current.

Keys are grouped into shards, and each shard numbers its changes. A skipped number in the change
notifications therefore shows that a notification was missed, and the shard's copies are dropped.

To confirm its copies, the process sends a ping (*sync probe*). Redis replies with every shard's
latest number, over the same connection as the notifications. When the reply arrives, every earlier
change has either been received or is known to be missed, so each remaining copy was current when
the ping was sent. That time is on this process's clock, so the staleness bound never compares two
clocks.

After a hand-over, a reader gets the same numbers itself, and waits for no notification: the copies
of a shard that is behind are not read until it has caught up. `Checkpoint` holds the result.

This module does no I/O.
"""

from collections import OrderedDict
from collections.abc import Callable, Sequence
from typing import Any

from coordination import runtime
from coordination.caches.core.checkpoints import UNCHECKED, Checkpoint, awaited_changes
from coordination.caches.core.pubsub_messages import ChangeNotification, ProbeReply
from coordination.caches.core.staleness_measurement import StalenessTracker
from coordination.caches.core.types import NEVER, LocalCopy, expiry_time
from coordination.runtime.wakeup import Latch

OVERHEAD_BYTES = 300
"""The approximate memory that a copy uses in addition to its key and value."""
UNREAD_MAX = 3
"""The most times in a row that notifications update a local copy that is not being read.

The next notification drops the copy instead of updating it. This applies only if NOTIFY is "auto".
"""


class PendingFill:
    """Tracks the Redis calls in flight for one key, so that outdated results are not cached.

    `calls` counts those calls. If the key changes meanwhile, `min_number` is raised to the new
    version, and a result with an older version is not kept as a local copy.
    """

    __slots__ = ("calls", "min_number")

    def __init__(self) -> None:
        self.min_number = 0
        self.calls = 0


class NearCache:
    """The local copies of one cache in this process, limited in number and total size."""

    def __init__(
        self,
        *,
        shards: int,
        entries_max: int,
        bytes_max: int,
        decode: Callable[[bytes, bytes], tuple[Any, bytes | None]],
        drop_unread: bool,
        keep_stale: bool = False,
    ) -> None:
        """Create an empty set of local copies, not yet confirmed as current by Redis.

        `decode` turns the bytes stored in Redis and their key into the value and payload of a
        `LocalCopy`. With `drop_unread`, copies that notifications keep updating but that are never
        read are dropped. With `keep_stale`, the copies are kept when the Pub/Sub subscription is
        lost, so that they can be served during an outage.
        """
        self.copies: OrderedDict[bytes, LocalCopy] = OrderedDict()
        self.fresh_at = NEVER
        """The latest time, in monotonic seconds, up to which all local copies are known to be
        current.

        It is the time at which the last answered ping to Redis (sync probe) was sent, or `NEVER`.
        """
        self.checkpoint = UNCHECKED
        self.clock_us = 0
        """The approximate offset of Redis's clock from the monotonic clock, in microseconds.

        Add it to a monotonic time to get the Redis time.
        """
        self.bytes = 0
        self.gaps = 0
        """How often a missed notification was detected."""
        self.change_waiters: dict[bytes, Latch] = {}
        """By key: a future that completes when the key's next change notification arrives.

        `get_or_set` waits on it while another process computes the value.
        """
        self.staleness = StalenessTracker()
        self.removed_hits = 0
        """The cache hits that are no longer included in any local copy's `hits` counter.

        A copy's hits are added here when the copy is removed or its counter is reset.
        """
        self.fetched = self.absent = 0
        """`fetched` counts the reads that went to Redis, and `absent` those that found no value."""
        self._entries_max = entries_max
        self._bytes_max = bytes_max
        self._decode = decode
        self._drop_unread = drop_unread
        self._keep_stale = keep_stale
        self._numbers = [0] * shards
        self._pending_fills: dict[bytes, PendingFill] = {}
        self._mutex = runtime.mutex()

    def begin_fill(self, key: bytes) -> PendingFill:
        """Start tracking changes to a key, just before the key is read from or written to Redis.

        Pass the returned object to `finish_fill`, which does not cache the result of the Redis call
        if a concurrent change has made it outdated.
        """
        with self._mutex:
            fill = self._pending_fills.get(key)
            if fill is None:
                fill = self._pending_fills[key] = PendingFill()
            fill.calls += 1
            return fill

    def finish_fill(self, key: bytes, fill: PendingFill, copy: LocalCopy | None) -> bool:
        """Keep the result of a Redis call as the local copy of the key.

        Return False, without keeping it, if `copy` is None or may already be outdated.
        """
        with self._mutex:
            is_current = self._pending_fills.get(key) is fill
            fill.calls -= 1
            if is_current and fill.calls == 0:
                del self._pending_fills[key]
            if copy is None:
                return False
            existing = self.copies.get(key)
            if existing is not None and existing.number > copy.number:
                return False
            if existing is not None and existing.number < copy.number:
                # Drop the older copy even if the new one is not cached, so that a writer never
                # reads its old value.
                self.staleness.record_outdated(key, existing, copy.number, copy.at_us)
                self._remove(key)
            if not is_current or copy.number < fill.min_number:
                return False
            fill.min_number = copy.number
            self._put(key, copy)
            return True

    def drop(self, key: bytes) -> None:
        """Drop the copy of one key."""
        with self._mutex:
            self._remove(key)

    def invalidate(
        self, key: bytes, number: int, at_us: int, *, by_comparison: bool = False
    ) -> None:
        """Drop the key's local copy if it is older than version `number`.

        Redis calls that are still in flight are also prevented from caching an older version.
        `at_us` is the Redis time at which version `number` was written.

        This is normally called after this process's own write. Pass `by_comparison=True` if the
        version was instead found by comparing the copy with Redis, and no notification announced
        it.
        """
        with self._mutex:
            self._raise_min_number(key, number)
            copy = self.copies.get(key)
            if copy is not None and copy.number < number:
                self.staleness.record_outdated(
                    key, copy, number, at_us, by_comparison=by_comparison
                )
                self._remove(key)

    def apply_change(self, change: ChangeNotification) -> None:
        """Update or drop the local copies that a Pub/Sub change notification makes outdated.

        The notification may be for this process's own write.
        """
        with self._mutex:
            last = self._numbers[change.shard]
            if change.number > last:
                self._numbers[change.shard] = change.number
                if change.number != last + 1:
                    self._drop_shard(change.shard, gap=last > 0)
            if change.is_cleared:
                self._apply_clear(change)
            else:
                self._apply_write(change)
            # Last, because readers do not take the mutex.
            self.checkpoint = self.checkpoint.after_change(change.shard, change.number)

    def _apply_clear(self, change: ChangeNotification) -> None:
        for key, copy in self.copies.items():
            if copy.shard == change.shard:
                self.staleness.record_outdated(key, copy, change.number, change.at_us)
        self._drop_shard(change.shard, gap=False)

    def _apply_write(self, change: ChangeNotification) -> None:
        self._raise_min_number(change.key, change.number)
        copy = self.copies.get(change.key)
        if copy is not None and copy.number < change.number:
            self.staleness.record_outdated(change.key, copy, change.number, change.at_us)
            self._replace(change, copy)
        if (waiter := self.change_waiters.pop(change.key, None)) is not None:
            waiter.set()

    def apply_check(
        self,
        in_redis: Sequence[int],
        *,
        received_before: Sequence[int],
        hand_over: object,
        sent_at: float,
    ) -> Checkpoint:
        """Record the sequence numbers that a reader got from Redis, and return their checkpoint.

        The other arguments are `numbers`, the hand-over mark and the time from before the request.
        """
        with self._mutex:
            awaited = awaited_changes(
                in_redis=in_redis, received_before=received_before, received=self._numbers
            )
            checkpoint = Checkpoint(hand_over, sent_at, awaited)
            self._advance_checkpoint(checkpoint)
            return checkpoint

    def _advance_checkpoint(self, checkpoint: Checkpoint) -> None:
        if checkpoint.sent_at >= self.checkpoint.sent_at:
            self.checkpoint = checkpoint

    def apply_probe_reply(self, reply: ProbeReply, *, sent_at: float, hand_over: object) -> None:
        """Record that all local copies were current at `sent_at`, as a reply from Redis proves.

        `reply` answers the ping (sync probe) that was sent at `sent_at`, and has the latest
        sequence number of each shard (group of keys). If a number differs from the last one
        received, a notification was missed, and that shard's copies are dropped first.
        `hand_over` is the process's mark from before the ping.
        """
        with self._mutex:
            for shard, number in enumerate(reply.numbers):
                last = self._numbers[shard]
                if last != number:
                    self._numbers[shard] = number
                    self._drop_shard(shard, gap=last > 0)
            self.fresh_at = max(self.fresh_at, sent_at)
            self._advance_checkpoint(Checkpoint(hand_over, sent_at, {}))
            self.clock_us = reply.at_us - int(sent_at * 1_000_000)

    def read_since(self, moment: float) -> tuple[int, list[tuple[bytes, float]]]:
        """Return the total number of cache hits, and the local copies read after time `moment`.

        Each copy is given as its key and the time of its last read, in monotonic seconds.
        """
        with self._mutex:
            hits, read = self.removed_hits, []
            for key, copy in self.copies.items():
                hits += copy.hits
                if copy.read_at > moment:
                    read.append((key, copy.read_at))
            return hits, read

    @property
    def numbers(self) -> tuple[int, ...]:
        """Return the latest sequence number that this process knows of each shard (key group)."""
        with self._mutex:  # a number rises before its change is applied
            return tuple(self._numbers)

    def clear(self) -> None:
        """Drop every local copy, and do not cache the results of Redis calls that are still in
        flight.
        """
        with self._mutex:
            self.removed_hits += sum(copy.hits for copy in self.copies.values())
            self.copies.clear()
            self.bytes = 0
            self._pending_fills.clear()

    def reset(self) -> None:
        """Drop every copy and the shards' sequence numbers, because notifications may have been
        missed.
        """
        with self._mutex:
            self.fresh_at = NEVER
            self._numbers = [0] * len(self._numbers)
            self.staleness.reset_clock_offset()
        self.clear()

    def mark_disconnected(self) -> None:
        """Record that the Pub/Sub subscription has ended, so no local copy is known to be current.

        The copies are also dropped, unless `keep_stale` keeps them to be served during an outage.
        """
        if not self._keep_stale:
            self.reset()
        with self._mutex:
            self.fresh_at = NEVER

    def reset_after_fork(self) -> None:
        """Reset the state in a forked child, where a thread of the parent may have left the mutex
        locked.
        """
        self._mutex = runtime.mutex()
        self.change_waiters = {}
        self.reset()
        self.staleness = StalenessTracker()
        self.removed_hits = self.fetched = self.absent = self.gaps = 0

    def _raise_min_number(self, key: bytes, number: int) -> None:
        fill = self._pending_fills.get(key)
        if fill is not None and fill.min_number < number:
            fill.min_number = number

    def _replace(self, change: ChangeNotification, copy: LocalCopy) -> None:
        is_read = copy.hits > 0 or copy.unread < UNREAD_MAX or not self._drop_unread
        # Before the first probe reply, there is no time from which to count the copy's expiry.
        serialized = change.payload
        if serialized is None or not is_read or self.fresh_at == NEVER:
            self._remove(change.key)
            return
        try:
            value, payload = self._decode(serialized, change.key)
        except Exception:  # noqa: BLE001  e.g. an unknown class; the next reader gets the error
            self._remove(change.key)
            return
        # The write came after the last sync probe was sent, so a TTL counted from that time never
        # makes the copy outlive the value in Redis.
        ttl_ms = change.ttl_ms
        newer = LocalCopy(
            value,
            payload,
            size=len(serialized),
            shard=change.shard,
            number=change.number,
            at_us=change.at_us,
            since=self.fresh_at,
            expires=expiry_time(self.fresh_at, ttl_ms),
        )
        newer.unread = 0 if copy.hits else copy.unread + 1
        self._put(change.key, newer)

    def _drop_shard(self, shard: int, *, gap: bool) -> None:
        """Drop the local copies of all keys in one shard (group of keys).

        `gap` is True if the reason is a missed notification, which is counted in the statistics.
        """
        self.gaps += gap
        # A result still in flight may be older than the missed change.
        self._pending_fills.clear()
        for key in [key for key, copy in self.copies.items() if copy.shard == shard]:
            self._remove(key)

    def _put(self, key: bytes, copy: LocalCopy) -> None:
        self._remove(key)
        self.copies[key] = copy
        self.bytes += len(key) + copy.size + OVERHEAD_BYTES
        while len(self.copies) > self._entries_max or self.bytes > self._bytes_max:
            self._evict()

    def _evict(self) -> None:
        """Evict the oldest local copy, unless it has been read (the CLOCK algorithm).

        A copy that has been read gets a second chance: its hit count is reset, and it moves to the
        end of the eviction order.
        """
        key, copy = next(iter(self.copies.items()))
        if copy.hits and len(self.copies) > 1:
            self.removed_hits += copy.hits
            copy.hits = 0
            self.copies.move_to_end(key)
        else:
            self._remove(key)

    def _remove(self, key: bytes) -> None:
        copy = self.copies.pop(key, None)
        if copy is not None:
            self.removed_hits += copy.hits
            self.bytes -= len(key) + copy.size + OVERHEAD_BYTES
