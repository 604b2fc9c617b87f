"""The background thread that receives a cache's change notifications and updates the local copies.

A *sync probe* is a ping that Redis answers on the same Pub/Sub subscription, so its reply proves
that earlier notifications have arrived. After subscribing, reads go to Redis until the first reply
arrives.

Staleness is counted from the time at which the last answered ping was sent. If this thread is slow,
the local copies therefore stop being used before they exceed the staleness bound.
"""

import itertools
import logging
import threading
import time
import uuid
from typing import NamedTuple

from django.core.exceptions import ImproperlyConfigured

from coordination import runtime
from coordination.caches.client.near_cache import NearCache
from coordination.caches.client.staleness_reporter import StalenessReporter
from coordination.caches.core.pubsub_messages import CopyQuery, ProbeReply, parse
from coordination.caches.stores.redis.staleness_reports import ReportStore
from coordination.caches.stores.redis.store import RedisValueStore
from coordination.connections.redis.connection import RedisSubscription
from coordination.exceptions import CoordinationError
from coordination.runtime import clock, hand_overs
from coordination.runtime.retry import pause_ms

logger = logging.getLogger(__name__)

POLL_S = 1.0
"""How often the listener checks for a dead connection, and for local copies no longer in use."""
IDLE_S = 60.0
"""The thread exits after this long without a read of a local copy."""
BATCH_PAUSE_S = 0.003
"""How long the listener sleeps between reads, so that notifications are handled in batches.

Without the pause, each notification would interrupt the threads that write to the cache.
"""
RECONNECT_MS, RECONNECT_MS_MAX = 50, 2_000


class SentProbe(NamedTuple):
    """A ping to Redis that awaits its reply."""

    hand_over: object
    sent_at: float


class ChangeListener:
    """Receives one cache's change notifications in a thread, which `request_probe()` starts."""

    poll_s = POLL_S

    def __init__(self, values: RedisValueStore, near: NearCache, *, resend_after_s: float) -> None:
        """Set up the listener without starting its thread.

        `resend_after_s` is how long to wait for Redis's reply to a ping before sending another.
        """
        self._values = values
        self._near = near
        self._resend_after_s = resend_after_s
        self._thread = runtime.BackgroundThread("concord-cache", self._run)
        self._reset_after_fork()

    def _reset_after_fork(self) -> None:
        self._own = f"{self._values.channel}:{uuid.uuid4().hex}"
        self._mutex = runtime.mutex()
        self._is_closed = False
        self._stop = threading.Event()
        self._subscription: RedisSubscription | None = None
        self._pending_probes: dict[int, SentProbe] = {}
        self._probe_ids = itertools.count(1)
        self._is_probe_deferred = False
        self._reporter = StalenessReporter(self._near, ReportStore(self._values))

    def request_probe(self) -> None:
        """Ping Redis to confirm that the local copies are current. Never blocks.

        If the listener thread is not running, start it instead: it sends a ping once it has
        subscribed. No ping is sent while a recent one is still unanswered.
        """
        runtime.check_fork()
        mutex = self._mutex  # A fork replaces it, and a greenlet outlives the fork.
        if not runtime.acquire_within(mutex, 0):
            return
        try:
            if not self._thread.is_running:
                self._start()
            elif self._subscription is not None and not self._has_recent_probe():
                probe_id = self._register_probe()
                # Connecting could block an event loop, so without an idle connection the probe is
                # left to the next read or to the listener thread.
                self._is_probe_deferred = not self._values.send_probe_nowait(self._own, probe_id)
                if self._is_probe_deferred:
                    self._pending_probes.pop(probe_id, None)
        finally:
            mutex.release()

    def close(self) -> None:
        """Stop the listener thread permanently, after which no local copy is confirmed as
        current.
        """
        self._is_closed = True
        self.pause()
        self._thread.join(POLL_S * 2)

    def pause(self) -> None:
        """Signal the listener thread to exit, without waiting. The next cache read starts a new
        thread.
        """
        self._stop.set()
        if (subscription := self._subscription) is not None:
            subscription.shutdown()

    def reset_after_fork(self) -> None:
        """Drop the listener thread's state and the parent's Redis connection in a forked child."""
        if self._subscription is not None:
            self._subscription.close()
        self._reset_after_fork()

    def _start(self) -> None:
        self._stop.clear()
        if self._is_closed or runtime.pausing():
            return
        try:
            self._thread.start()
        except RuntimeError:
            return  # the process is exiting or at its thread limit, so reads go to Redis
        except ImproperlyConfigured as error:
            self._is_closed = True
            logger.warning(
                "Local copies are disabled, so every read of %s goes to Redis. The thread that "
                "keeps this process's copies of cached values up to date could not start: %s",
                self._values.alias,
                error,
            )

    def _has_recent_probe(self) -> bool:
        newest = max(self._probe_times(), default=0.0)
        return clock.monotonic() - newest < self._resend_after_s

    def _probe_times(self) -> list[float]:
        return [probe.sent_at for probe in list(self._pending_probes.values())]

    def _register_probe(self) -> int:
        probe_id = next(self._probe_ids)
        self._pending_probes[probe_id] = SentProbe(hand_overs.latest, clock.monotonic())
        return probe_id

    def _run(self) -> None:
        failures = 0
        while not self._stop.is_set():
            try:
                if self._listen():
                    break
                failures = 0
            except CoordinationError:
                failures += 1
            except Exception:
                failures += 1
                logger.exception("The cache listener thread failed; it will subscribe again.")
            wait_ms = pause_ms(failures or 1, base_ms=RECONNECT_MS, cap_ms=RECONNECT_MS_MAX)
            self._stop.wait(wait_ms / 1000)
        if runtime.pausing():
            self._on_pause()

    def _listen(self) -> bool:
        """Subscribe to the cache's Pub/Sub channels and handle messages until the subscription
        ends.

        Return False if the connection was lost and the caller should subscribe again. Return True
        if the thread should exit, because it was stopped or the local copies are no longer being
        read.
        """
        self._subscription = subscription = self._values.store.subscribe(
            self._values.channel, self._own
        )
        try:
            # Changes published before this subscription were missed.
            self._near.reset()
            self._pending_probes.clear()
            # The blocking variant also loads the script if the server does not have it.
            self._values.send_probe(self._own, self._register_probe())
            listening_since = clock.monotonic()
            while not self._stop.is_set():
                self._tick()
                if self._is_probe_deferred:
                    self._is_probe_deferred = False
                    self._values.send_probe(self._own, self._register_probe())
                messages = subscription.messages(self.poll_s)
                if subscription.is_disconnected or (not messages and self.is_probe_overdue(POLL_S)):
                    return False
                if clock.monotonic() - max(self._near.fresh_at, listening_since) > IDLE_S:
                    return True
                for message in messages:
                    self.handle_message(message)
                self._reporter.step()
                time.sleep(BATCH_PAUSE_S)
            return True
        finally:
            self._subscription = None
            self._near.mark_disconnected()
            subscription.close()

    def _tick(self) -> None:
        """Do nothing. A subclass overrides this hook to do periodic work in the listener thread.

        The hook is called at least every `poll_s` seconds.
        """

    def _on_pause(self) -> None:
        """Let a subclass clean up when the listener thread is stopped because the process will
        fork.

        This hook runs in the listener thread, just before the thread exits.
        """

    def is_probe_overdue(self, seconds: float) -> bool:
        """Return whether a ping to Redis (sync probe) has gone unanswered for more than `seconds`.

        This detects half-open connections.
        """
        now = clock.monotonic()
        # Without a thread no reply can arrive. The next read starts one.
        return self._thread.is_running and now - min(self._probe_times(), default=now) > seconds

    def handle_message(self, message: bytes) -> None:
        """Handle one Pub/Sub message."""
        parsed = parse(message)
        if isinstance(parsed, CopyQuery):
            self._reporter.answer_query(parsed)
            return
        if not isinstance(parsed, ProbeReply):
            self._near.apply_change(parsed)
            self._reporter.record_notification(parsed)
            return
        probe = self._pending_probes.get(parsed.probe_id)
        if probe is not None:
            received_at = clock.monotonic()
            self._near.apply_probe_reply(parsed, sent_at=probe.sent_at, hand_over=probe.hand_over)
            self._near.staleness.record_probe(
                sent_at=probe.sent_at, received_at=received_at, at_us=parsed.at_us
            )
            # Replies arrive in order, so earlier probes without a reply were lost.
            for number in [
                number for number in list(self._pending_probes) if number <= parsed.probe_id
            ]:
                self._pending_probes.pop(number, None)
