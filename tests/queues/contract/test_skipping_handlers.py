"""`@locked(on_busy="skip")` skips a handler for another run, but not for its earlier attempt."""

import pytest
from asgiref.sync import sync_to_async

from coordination import Postpone, lock, locked
from coordination.locks.api import Lock
from coordination.locks.client import busy_locks, retry_pacing
from tests.support.databases import ALIASES
from tests.support.queues.consumer_thread import running
from tests.support.waiting import until

pytestmark = [
    pytest.mark.django_db(transaction=True, databases=ALIASES),
    pytest.mark.parametrize("using", ["redis"], indirect=True),
]


@pytest.fixture(autouse=True)
def _short_delays(monkeypatch):
    monkeypatch.setattr(retry_pacing, "RETRY_DELAY_S", (0.05, 0.05))
    monkeypatch.setattr(busy_locks, "HELPER_DELAY_MAX_S", 0)


@pytest.mark.parametrize("is_async", [False, True])
def test_uncounted_attempt_waits_for_its_own_lease_and_skips_others(made, is_async):
    q = made(max_attempts=1)
    q.publish("work")
    left_over, runs, done = [], [], []

    def step(item):
        done.append(item)

    async def astep(item):
        step(item)

    helper = locked(q.name + "{item}", on_busy="skip")(astep if is_async else step)

    def start():
        runs.append(None)
        if not left_over:
            left_over.append(lock(q.name + "own").acquire())
            raise Postpone(0.05)

    def handle(_message):
        start()
        for item in ("foreign", "own"):
            helper(item)

    async def ahandle(_message):
        await sync_to_async(start)()
        for item in ("foreign", "own"):
            await helper(item)

    with lock(q.name + "foreign"), running(q, ahandle if is_async else handle):
        until(lambda: len(runs) > 2 or q.stats().held == 0)
        left_over[0].release()
        until(lambda: q.stats().held == 0)
    assert done == ["own"]


def test_retry_is_skipped_by_another_run_and_by_its_current_attempt(made):
    q = made()
    q.publish("work")
    results = []
    helper = locked(q.name + "{item}", on_busy="skip")(lambda item: item)

    def handle(message):
        if message.attempts == 1:
            message.nack(delay=0)
            return
        with lock(q.name + "current"):
            results.extend(map(helper, ("foreign", "current", "free")))

    with lock(q.name + "foreign"), running(q, handle):
        until(lambda: q.stats().held == 0)
    assert results == [None, None, "free"]


def test_lease_that_ends_before_its_holder_is_read_skips_nothing(made, monkeypatch):
    q = made()
    q.publish("work")
    done = []
    grant, read_info = lock(q.name).acquire(), Lock.info
    monkeypatch.setattr(Lock, "info", lambda self: grant.release() or read_info(self))

    with running(q, locked(q.name, on_busy="skip")(lambda message: done.append(message.body))):
        until(lambda: q.stats().held == 0)
    assert done == ["work"]
