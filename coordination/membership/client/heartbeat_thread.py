"""One thread per process that renews the leases of all memberships and fetches their changes."""

import atexit
import logging
import threading
from typing import Protocol
from weakref import WeakSet

from coordination import runtime
from coordination.exceptions import CoordinationError, OutcomeUnknown, StoreUnavailable
from coordination.runtime import clock, stalls

logger = logging.getLogger(__name__)

HEARTBEAT_INTERVAL_S = 0.3
"""The seconds between heartbeats. Processes learn that a member joined or left within this time."""
EXIT_WAIT_S = 0.5
"""How long an exiting process waits for the stores to remove it from the hash rings it joined."""


class HeartbeatTarget(Protocol):
    """The interface through which the heartbeat thread keeps this process in one hash ring."""

    @property
    def source(self) -> object:
        """The store that holds the membership.

        If a heartbeat finds a store unreachable, the other memberships in that store are skipped
        until the next round of heartbeats.
        """

    def heartbeat(self) -> None:
        """Renew this process's lease in the hash ring, and fetch any change to the ring's members.

        Raises CoordinationError if the store call fails.
        """

    def leave(self) -> None:
        """Remove this process from the hash ring. Raises CoordinationError on failure."""

    def notify_watchers(self) -> None:
        """Call each `watch()` callback that has not received the current hash ring yet."""


class HeartbeatThread:
    """Sends the heartbeats of all memberships in this process."""

    def __init__(self) -> None:
        self._reset_after_fork()
        self._thread = runtime.BackgroundThread("concord-beats", self._run, has_work=self._has_work)
        runtime.register(after_fork=self._reset_after_fork, holds_leases=self._has_members)

    def _has_members(self) -> bool:
        return bool(self._pinned)

    def _has_work(self) -> bool:
        return bool(self._registered)

    def _reset_after_fork(self) -> None:
        self._registered: WeakSet[HeartbeatTarget] = WeakSet()
        self._pinned: set[HeartbeatTarget] = set()
        """Joined memberships. They stay members even if the project drops its reference to them."""
        self._failing: WeakSet[HeartbeatTarget] = WeakSet()
        """Memberships whose last heartbeat failed, so that an outage is logged only once."""

    def register(self, membership: HeartbeatTarget) -> None:
        """Send heartbeats for a membership until it is garbage-collected."""
        runtime.check_fork()
        with self._thread.mutex:
            self._registered.add(membership)
            self._thread.start()

    def pin(self, membership: HeartbeatTarget) -> None:
        """Keep `membership` from being garbage-collected, and leave its ring at process exit."""
        self.register(membership)
        with self._thread.mutex:
            self._pinned.add(membership)
        # atexit runs the latest handler first, so members leave before connections are closed.
        atexit.unregister(self.leave_at_exit)
        atexit.register(self.leave_at_exit)

    def unpin(self, membership: HeartbeatTarget) -> None:
        """Undo `pin`, so that a membership can be garbage-collected after leaving its hash ring."""
        with self._thread.mutex:
            self._pinned.discard(membership)

    def leave_at_exit(self) -> None:
        """Leave every hash ring that this process has joined, waiting at most `EXIT_WAIT_S`.

        The other members can then take over without waiting for this process's leases to expire.
        """
        runtime.check_fork()
        if self._pinned:
            thread = threading.Thread(target=self._leave, name="concord-beats-end", daemon=True)
            thread.start()
            thread.join(EXIT_WAIT_S)

    def _leave(self) -> None:
        for membership in list(self._pinned):
            try:
                membership.leave()
            except CoordinationError as error:
                logger.info(
                    "%r could not leave its group; its lease will expire: %s", membership, error
                )

    def _run(self) -> None:
        pause = threading.Event()
        while self._run_round():
            wakes_at = clock.monotonic() + HEARTBEAT_INTERVAL_S
            pause.wait(HEARTBEAT_INTERVAL_S)
            stalls.note_wake_up(wakes_at)

    def _run_round(self) -> bool:
        """Send one heartbeat for each membership. Return False if the thread should exit."""
        with self._thread.mutex:
            memberships = list(self._registered)
        if self._thread.should_stop() or not memberships:
            return False
        # Wait for an unreachable store only once per round, so that leases in other stores are
        # renewed.
        unreachable: set[object] = set()
        for membership in memberships:
            if membership.source not in unreachable and not self._send_heartbeat(membership):
                unreachable.add(membership.source)
            membership.notify_watchers()
        return True

    def _send_heartbeat(self, membership: HeartbeatTarget) -> bool:
        """Send one membership's heartbeat. Return False if its store is unreachable."""
        try:
            stalls.run_first(membership.heartbeat)
        except CoordinationError as error:
            if membership not in self._failing:
                logger.warning("The heartbeat of %r failed: %s", membership, error)
            self._failing.add(membership)
            return not isinstance(error, StoreUnavailable | OutcomeUnknown)
        except Exception:
            logger.exception("The heartbeat of %r failed.", membership)
        else:
            self._failing.discard(membership)
        return True


heartbeat_thread = HeartbeatThread()
