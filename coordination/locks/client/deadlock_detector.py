"""The background thread that detects deadlocks involving this process's waiters.

A deadlock is broken by aborting one waiter, the victim. Every process that reads the wait queues of
the stores in use picks the same victim. The victim's own process aborts it, so the processes need
not exchange messages. A victim always holds a lock, so a process reads the queues only while one of
its waiters does.

Reading several stores is not atomic, so a cycle of waiters counts as a deadlock only if two
consecutive scans show it. A waiter does nothing else while it waits, so the whole cycle must have
existed between those scans.
"""

import logging
import math
from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import dataclass, field, replace
from datetime import timedelta

from coordination import runtime
from coordination.exceptions import CoordinationError
from coordination.locks.client import caller_context, grant
from coordination.locks.core.deadlocks import DeadlockCycle, collect_waits, find_deadlocks
from coordination.locks.core.types import Claimant, LockInfo, LockRequest
from coordination.locks.stores.backends import aliases_in_use, lock_store
from coordination.runtime import clock
from coordination.runtime.wakeup import Wakeup

logger = logging.getLogger(__name__)

MIN_WAIT_AGE_S = 1.0
"""A cycle counts as a deadlock only if all of its requests have waited at least this long."""
SCAN_INTERVAL_S = 1.0
SLOW_SCAN_INTERVAL_S = 5.0
"""The time between scans when all waiters that hold a lock have waited at least this long.

A deadlock nearly always begins with its victim's wait, so the earlier scans would have found it.
"""
SKIP_STORE_S = 10.0
"""How long to skip a store after it failed to respond."""


@dataclass(slots=True, eq=False)
class MonitoredWaiter:
    """A waiting lock request of this process, which the detector can abort."""

    context: str
    wakeup: Wakeup
    since: float = field(default_factory=clock.monotonic)
    deadlocked: DeadlockCycle | None = None
    """Set when this waiter is chosen as the victim of a deadlock."""


class DeadlockDetector:
    """Scans the lock stores for deadlocks in a background thread."""

    def __init__(self) -> None:
        self._reset()
        self._thread = runtime.BackgroundThread(
            "concord-deadlocks", self._run, has_work=self._has_work
        )
        runtime.register(reset=self._reset)

    def _reset(self) -> None:
        self._waiters: dict[str, MonitoredWaiter] = {}
        self._skip_until: dict[str, float] = {}
        self._scanned_at = -math.inf

    def _has_work(self) -> bool:
        return bool(self._waiters)

    @contextmanager
    def monitor(self, request: LockRequest, wakeup: Wakeup) -> Iterator[MonitoredWaiter]:
        """Include a waiting lock request in the deadlock scans while the `with` block runs.

        If the request is chosen as the victim to abort, its thread or task is woken through
        `wakeup`.
        """
        runtime.check_fork()
        waiter = MonitoredWaiter(request.context, wakeup)
        with self._thread.mutex:
            self._thread.start()
            self._waiters[request.id] = waiter
        try:
            yield waiter
        finally:
            with self._thread.mutex:
                self._waiters.pop(request.id, None)

    def _run(self) -> None:
        while self._await_waiters():
            try:
                if self._is_scan_due():
                    self._scanned_at = clock.monotonic()
                    self._abort_victims(self._confirmed_cycles())
            except Exception:
                logger.exception("The scan for deadlocks failed; will retry.")

    def _await_waiters(self) -> bool:
        """Sleep for `SCAN_INTERVAL_S`, and return True once a lock request is waiting.

        Return False instead if no request is waiting and the detector's thread should exit.
        """
        idle = 0
        with self._thread.mutex:
            while idle < 5 and (self._waiters or not runtime.pausing()):
                self._thread.changed.wait(SCAN_INTERVAL_S)
                if self._waiters:
                    return True
                idle += 1
            return False

    def _is_scan_due(self) -> bool:
        """Return whether it is time to scan for deadlocks.

        A scan is needed only while a thread or task of this process holds one lock and waits for
        another. Scans become less frequent once all of those threads and tasks have waited a long
        time.
        """
        now, holding = clock.monotonic(), grant.holding_contexts()
        ages = [
            now - each.since for each in list(self._waiters.values()) if each.context in holding
        ]
        youngest = min((age for age in ages if age >= MIN_WAIT_AGE_S), default=None)
        if youngest is None:
            return False
        return youngest < SLOW_SCAN_INTERVAL_S or now - self._scanned_at >= SLOW_SCAN_INTERVAL_S

    def _confirmed_cycles(self) -> list[DeadlockCycle]:
        first = self._scan()
        if not first:
            return []
        before = {each.ids for each in first}
        return [each for each in self._scan() if each.ids in before]

    def _scan(self) -> list[DeadlockCycle]:
        infos: list[LockInfo] = []
        for alias in sorted(aliases_in_use()):
            if self._skip_until.get(alias, 0) > clock.monotonic():
                continue
            try:
                infos += lock_store(alias).contended()
            except CoordinationError as error:
                self._skip_until[alias] = clock.monotonic() + SKIP_STORE_S
                logger.debug("Skipping store %r in the scan for deadlocks: %s", alias, error)
        return find_deadlocks(
            collect_waits(map(self._without_abandoned, infos)),
            older_than=timedelta(seconds=MIN_WAIT_AGE_S),
        )

    def _without_abandoned(self, info: LockInfo) -> LockInfo:
        """Return a lock's `info` without the holders and waiters that this process has abandoned.

        The store still lists them, for example after a failed release, but no thread or task uses
        them. They end by themselves, so they cannot cause a deadlock.
        """
        active_ids = (grant.held_request_ids() - grant.left_behind_ids()) | self._waiters.keys()

        def is_active(each: Claimant) -> bool:
            return each.id in active_ids or not caller_context.is_local(each.context)

        return replace(
            info,
            holders=tuple(filter(is_active, info.holders)),
            waiters=tuple(filter(is_active, info.waiters)),
        )

    def _abort_victims(self, cycles: list[DeadlockCycle]) -> None:
        for each in cycles:
            logger.warning("Deadlock detected: %s. Aborting the newest wait.", each.describe())
            if (victim := self._waiters.get(each.victim.id)) is not None:
                victim.deadlocked = each
                victim.wakeup.notify()


deadlock_detector = DeadlockDetector()
