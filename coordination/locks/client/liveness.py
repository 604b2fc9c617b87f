"""The background thread that reports to a store that this process is alive, while it holds locks.

A `PresenceStore` gives a lock to the next waiter soon after the holder's last connection has ended.
A connection can end at the server alone, so the holder must not rely on noticing that. It relies on
a grant only for the grace period after the store's last reply, and this thread gets more replies.

A lock that is held only briefly causes no report. One report covers all of the process's locks.
"""

import logging
from collections.abc import Sequence
from contextlib import suppress
from typing import cast
from weakref import WeakSet, WeakValueDictionary

from coordination import runtime
from coordination.exceptions import CoordinationError
from coordination.locks.client.grant import TRUSTED_GRACE, Grant
from coordination.locks.stores.protocol import LockStore, PresenceStore
from coordination.runtime import clock

logger = logging.getLogger(__name__)

# The durations are fractions of the grace period.
INTERVAL = 0.25
"""The time between two reports."""
SHORTEST_CALL = 0.05
"""The least time that a call gets, and the pause after a failed one."""
LONGEST_CALL = 0.6
RENEWALS_MAX = 500
"""How many grants one round renews, so that those it has confirmed stay so until the next."""


class LivenessReporter:
    """Keeps the grants of one store confirmed. Get an instance from `reporter_of()`."""

    def __init__(self, store: PresenceStore) -> None:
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

    def _has_work(self) -> bool:
        return bool(self._grants)

    def add(self, grant: Grant) -> None:
        """Keep the grant confirmed until it is released, lost or garbage-collected."""
        self._grace_s = (grant.request.grace_ms or 0) / 1000
        self._grants.add(grant)
        self._thread.start()

    def _run(self) -> None:
        while self._grants and not self._thread.should_stop():
            pause_s = self._report_if_due()  # no grant stays referenced during the pause
            with self._thread.mutex:
                if not self._thread.should_stop():
                    self._thread.changed.wait(pause_s)

    def _report_if_due(self) -> float:
        """Send a report if a grant needs one, and return the seconds until the next check."""
        grants = []
        for grant in self._grants:  # a WeakSet iterates over a copy
            if grant.needs_reports:
                grants.append(grant)
            else:
                self._grants.discard(grant)
        interval_s = self._grace_s * INTERVAL
        if not grants:
            return interval_s
        first_lapse = min(grant.confirmed_until for grant in grants)
        due_at = first_lapse - self._grace_s * TRUSTED_GRACE + interval_s
        if (left_s := due_at - clock.monotonic()) > 0:
            return left_s
        self._report(grants)
        is_urgent = not self._has_failed or not all(grant.is_unconfirmed for grant in grants)
        return self._grace_s * SHORTEST_CALL if is_urgent else interval_s

    def _report(self, grants: list[Grant]) -> None:
        sent_at = clock.monotonic()
        shortest_s = self._grace_s * SHORTEST_CALL
        # A holder must learn of a failure while the lock is still its own.
        lapses = [
            grant.confirmed_until - shortest_s for grant in grants if not grant.is_unconfirmed
        ]
        until = max(sent_at + shortest_s, min([sent_at + self._grace_s * LONGEST_CALL, *lapses]))
        presences: Sequence[str | None] = [None] * len(grants)
        with suppress(CoordinationError):  # a renewal does as well
            requests = [grant.request for grant in grants]
            presences = self._store.report_alive(requests, deadline_ms=_left_ms(until))
        doubtful = [
            grant
            for grant, presence in zip(grants, presences, strict=True)
            if not grant.note_report(presence, sent_at=sent_at)
        ]
        doubtful.sort(key=lambda grant: grant.confirmed_until)
        unanswered = self._renew(doubtful, until=until) if doubtful else []
        # If this process was stalled, the store gets another chance.
        was_stalled = clock.monotonic() > until + 2 * shortest_s and not self._has_failed
        if unanswered and not self._has_failed:
            logger.warning("Could not confirm %r; will retry.", unanswered[0])
        self._has_failed = bool(unanswered)
        for grant in () if was_stalled else unanswered:
            grant.note_silence(next_reply_by=clock.monotonic() + 2 * shortest_s)

    def _renew(self, doubtful: list[Grant], *, until: float) -> list[Grant]:
        """Renew the first of these grants, and return those about which the store said nothing."""
        unanswered = [grant for grant in doubtful if not grant.may_be_renewed]
        grants = [grant for grant in doubtful if grant.may_be_renewed][:RENEWALS_MAX]
        sent_at = clock.monotonic()
        if not grants or sent_at >= until:
            return doubtful
        try:
            requests = [grant.request for grant in grants]
            results = self._store.renew(requests, deadline_ms=_left_ms(until))
        except CoordinationError:
            return doubtful
        for grant, held in zip(grants, results, strict=True):
            if isinstance(held, CoordinationError):
                unanswered.append(grant)
            elif held is not None:
                grant.update_lease(held, sent_at=sent_at)
            elif grant.needs_reports:  # else its own release has removed it
                grant.mark_removed()
        return unanswered


def _left_ms(until: float) -> int:
    return max(1, int((until - clock.monotonic()) * 1000))


_reporters: WeakValueDictionary[LockStore, LivenessReporter] = WeakValueDictionary()
"""The reporters in use. Each is kept alive by its thread."""


def reporter_of(store: LockStore) -> LivenessReporter:
    """Return this process's reporter for a store that has accepted a request's `grace_ms`."""
    return _reporters.get(store) or _reporters.setdefault(
        store, LivenessReporter(cast("PresenceStore", store))
    )
