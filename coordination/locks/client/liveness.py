"""The background thread that reports to a store that this process is alive, while it holds locks.

A `PresenceStore` gives a lock to the next waiter soon after the holder's last connection has ended.
A connection can end at the server alone, so the holder must not rely on noticing that. A grant is
confirmed only for the grace period after the store's last reply, and this thread gets more replies.

A lock that is held only briefly causes no report. One report covers all of the process's locks.
"""

import logging
import math
from collections.abc import Callable, Sequence
from functools import partial
from typing import cast
from weakref import WeakSet, WeakValueDictionary

from coordination import runtime
from coordination.exceptions import CoordinationError
from coordination.locks.client.grant import TRUSTED_GRACE, Grant
from coordination.locks.stores.protocol import LockStore, PresenceStore
from coordination.runtime import clock, stalls

logger = logging.getLogger(__name__)

# The durations are fractions of the grace period.
INTERVAL = 0.25
"""The time between two reports."""
SHORTEST_CALL = 0.05
"""The least time that a call gets, and the pause after a failed one."""
LONGEST_CALL = 0.6

type RenewSoon = Callable[[Sequence[Grant]], None]


class LivenessReporter:
    """Keeps the grants of one store confirmed. Get an instance from `reporter_of()`."""

    def __init__(self, store: PresenceStore, renew_soon: RenewSoon) -> None:
        self._renew_soon = renew_soon
        self._store = store
        self._reset()
        self._thread = runtime.BackgroundThread(
            "concord-liveness", self._run, has_work=self._has_work
        )
        runtime.register(after_fork=self._reset)

    def _reset(self) -> None:
        self._grants: WeakSet[Grant] = WeakSet()
        self._grace_s = 0.0
        self._has_failed = False
        self._added_at = 0.0

    def _has_work(self) -> bool:
        return bool(self._grants)

    def add(self, grant: Grant) -> None:
        """Keep the grant confirmed until it is released, lost or garbage-collected."""
        self._grace_s = (grant.request.grace_ms or 0) / 1000
        self._grants.add(grant)
        self._added_at = clock.monotonic()
        self._thread.start()

    def _run(self) -> None:
        stalls.note_wake_up(self._added_at)
        while self._grants and not self._thread.should_stop():
            pause_s = self._report_if_due()  # no grant stays referenced during the pause
            wakes_at = clock.monotonic() + pause_s
            with self._thread.mutex:
                if not self._thread.should_stop():
                    self._thread.changed.wait(pause_s)
            stalls.note_wake_up(wakes_at)

    def _report_if_due(self) -> float:
        """Send a report if a grant needs one, and return the seconds until the next check."""
        now, interval_s = clock.monotonic(), self._grace_s * INTERVAL
        grants = []
        for grant in self._grants:  # a WeakSet iterates over a copy
            if grant.needs_reports(now):
                grants.append(grant)
            else:
                self._grants.discard(grant)
        if not grants:
            return interval_s
        lapses = [grant.confirmed_until for grant in grants]
        if (left_s := min(lapses) - self._grace_s * TRUSTED_GRACE + interval_s - now) > 0:
            return left_s
        shortest_s = self._grace_s * SHORTEST_CALL
        # A holder with a callback must learn of a failure while the lock is still its own.
        next_lapse = min((lapse for lapse in lapses if lapse > now), default=math.inf)
        call_s = max(shortest_s, min(self._grace_s * LONGEST_CALL, next_lapse - shortest_s - now))
        self._report(grants, deadline_ms=int(call_s * 1000))
        if self._has_failed and max(lapses) > now:
            return shortest_s
        return max(shortest_s, now + interval_s - clock.monotonic())

    def _report(self, grants: list[Grant], *, deadline_ms: int) -> None:
        until = clock.monotonic() + self._grace_s * TRUSTED_GRACE
        requests = [grant.request for grant in grants]
        try:
            report = partial(self._store.report_alive, requests, deadline_ms=deadline_ms)
            replies = stalls.run_first(report)
        except CoordinationError as error:
            replies = [error] * len(grants)
        now = clock.monotonic()
        doubtful, unanswered = [], []
        for grant, reply in zip(grants, replies, strict=True):
            if isinstance(reply, CoordinationError):
                unanswered.append(grant)
                grant.note_silence(next_reply_by=now + 2 * self._grace_s * SHORTEST_CALL)
            elif not grant.note_report(reply, now=now, until=until):
                doubtful.append(grant)
        if doubtful:
            self._renew_soon(doubtful)
        if unanswered and not self._has_failed:
            logger.warning("Could not confirm %r; will retry.", unanswered[0])
        self._has_failed = bool(unanswered)


_reporters: WeakValueDictionary[LockStore, LivenessReporter] = WeakValueDictionary()
"""The reporters in use. Each is kept alive by its thread."""


def reporter_of(store: LockStore, renew_soon: RenewSoon) -> LivenessReporter:
    """Return this process's reporter for a store that has accepted a request's `grace_ms`."""
    return _reporters.get(store) or _reporters.setdefault(
        store, LivenessReporter(cast("PresenceStore", store), renew_soon)
    )
