"""Proofs, without a stopwatch, that a lock's waiter is woken when the lock becomes free."""

from concurrent.futures import ThreadPoolExecutor

import pytest

from coordination.locks.client import heartbeat
from tests.support.locks.store_requests import held
from tests.support.waiting import BEFORE_EXPIRY_S

#: A waiter polls once more when its wait ends, so the wait must outlast the test's deadline.
LONG_WAIT_S = 2 * BEFORE_EXPIRY_S


def skip_regular_heartbeats(monkeypatch):
    """Send only requested heartbeats, so that none makes up for a lost notification."""
    take_due = heartbeat.Heartbeat._take_due

    def take_requested(self, groups, now):
        if 0 < self._all_due_at <= now:
            self._all_due_at = now + heartbeat.INTERVAL_S
        return take_due(self, groups, now)

    monkeypatch.setattr(heartbeat.Heartbeat, "_take_due", take_requested)


@pytest.fixture
def without_polling(monkeypatch):
    skip_regular_heartbeats(monkeypatch)


def acquire_when_woken(contender):
    """Acquire a lock, and fail if only the poll at the end of the wait finds it free."""
    with ThreadPoolExecutor(1) as thread:
        return held(thread.submit(contender.acquire, wait=LONG_WAIT_S).result(BEFORE_EXPIRY_S))
