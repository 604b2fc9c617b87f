"""A live holder keeps its lock while it or its store stalls, and a waiter keeps waiting."""

import asyncio
import threading
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack

import pytest
from django.db import connection

from coordination import LockLost, election, lock, semaphore
from coordination.connections.postgresql.process_pool import pool_of
from coordination.exceptions import OutcomeUnknown
from coordination.locks.client.lease_renewal import BATCH_MAX
from coordination.locks.stores.backends import lock_store
from tests.support.deadlines import short_deadline
from tests.support.locks.guarded_rows import rows, write
from tests.support.locks.holder_sites import (
    GRACE_S,
    STORES,
    name,
    other_process,
    postgresql,
    short_grace,
    site,
)
from tests.support.waiting import DEADLINE_S, apass_time, hold_gil, pass_time, until

__all__ = ["name", "postgresql", "short_grace", "site"]

pytestmark = [
    pytest.mark.django_db(transaction=True),
    pytest.mark.usefixtures("short_grace"),
    pytest.mark.cases(valkey="redis"),
]
ON_DIRECT_SITES = pytest.mark.parametrize("site", ["redis", "postgresql"], indirect=True)
MARKED_SESSIONS = """
SELECT count(*) FROM pg_locks
WHERE locktype = 'advisory' AND ((classid::bigint << 32) | objid::bigint) = hashtextextended(%s, 0)
"""


def stall(site, stack, seconds):
    """Freeze the holder's way to the store until the time has passed."""
    outage = stack.enter_context(ExitStack())
    outage.enter_context(site.proxy.frozen())
    threading.Timer(seconds, outage.close).start()


# A busy interpreter


@pytest.mark.guarantee(name="dead-holder")
@pytest.mark.parametrize("using", STORES)
def test_busy_interpreter_keeps_its_locks_for_longer_than_their_lease(name, using, tmp_path):
    def work():
        with election(name, using=using, ttl=8) as term, lock(name, using=using, ttl=8):
            term.when_lost((tmp_path / "deposed").write_text)
            is_held.set()
            pass_time(0.1)
            for _ in range(5):
                hold_gil(2)
            term.ensure_held()
            (tmp_path / "done").touch()

    def begin():
        threading.Thread(target=work).start()
        return is_held.wait(DEADLINE_S)

    is_held = threading.Event()
    with other_process(begin), lock(name, using=using, wait=60):
        assert [path.name for path in tmp_path.iterdir()] == ["done"]


def test_session_outlasts_its_pool_only_while_a_lock_is_held(name):
    def marked():
        with connection.cursor() as cursor:
            cursor.execute(MARKED_SESSIONS, [lock_store("database")._listener.channel])
            return cursor.fetchone()[0]

    with lock(name, using="database", ttl=800) as grant:
        for _ in range(20):
            pool_of("default").drop()
            pass_time(GRACE_S / 20)
            assert marked() > 0
        until(lambda: marked() == 1)

    pool_of("default").drop()
    until(lambda: marked() == 0)
    assert grant.released


# A stalled store


@pytest.mark.guarantee(name="dead-holder")
@ON_DIRECT_SITES
@pytest.mark.parametrize("check", ["ensure_held", "write", "exit"])
def test_holder_waits_for_a_stalled_store_and_keeps_its_lock(site, name, check):
    rival = semaphore(name, 1, wait=60)
    with ExitStack() as stack, ThreadPoolExecutor(1) as threads:
        with semaphore(name, 1, using="far") as grant:
            waiting = threads.submit(rival.acquire)
            stall(site, stack, 3 * GRACE_S)
            until(lambda: grant.is_unconfirmed)
            {"ensure_held": grant.ensure_held, "write": write, "exit": lambda: None}[check]()
            assert not waiting.done()
        waiting.result().release()

    assert rows() == (["row"] if check == "write" else [])


@pytest.mark.cases(ci=1)
@ON_DIRECT_SITES
async def test_async_statement_waits_for_the_answer_without_blocking_the_loop(site, name):
    with ExitStack() as outage:
        async with lock(name, using="far") as grant:
            outage.enter_context(site.proxy.frozen())
            await apass_time(GRACE_S)
            asyncio.get_running_loop().call_later(3 * GRACE_S, outage.close)

        assert grant.released


@pytest.mark.cases(ci=1)
@ON_DIRECT_SITES
def test_answer_does_not_extend_a_lease_beyond_max_hold(site, name):
    with ExitStack() as stack, lock(name, using="far", max_hold=0.1) as grant:
        expires_at = grant.expires_at
        stall(site, stack, 2 * GRACE_S)
        until(lambda: grant.is_unconfirmed)
        grant.ensure_held()

        assert grant.expires_at == expires_at


@pytest.mark.cases(ci=1)
@ON_DIRECT_SITES
def test_leader_that_is_cut_off_steps_down_instead_of_waiting(site, name):
    with pytest.raises(LockLost, match="did not respond"), election(name, using="far") as term:
        with site.proxy.refusing():
            pass_time(GRACE_S)
            term.ensure_held()


@pytest.mark.alone
@ON_DIRECT_SITES
def test_holder_can_reconnect_when_a_stall_ends(site, name):
    lock(f"{name}:warm").acquire(wait=0).release()
    with lock(name, using="far") as grant, ThreadPoolExecutor(1) as threads:
        with site.proxy.half_open():
            pass_time(1.5 * GRACE_S)
            rival = threads.submit(lock(name).acquire, 0)
            pass_time(0.03)
            site.proxy.cut()

        assert rival.result() is None
        grant.ensure_held()


@pytest.mark.cases(ci=2)
@ON_DIRECT_SITES
@pytest.mark.parametrize("is_async", [False, True])
def test_new_request_waits_through_a_stall(site, name, is_async):
    made = lock(name, using="far", wait=60)
    with ExitStack() as stack, short_deadline(lock_store("far")):
        stall(site, stack, GRACE_S)
        grant = asyncio.run(made.aacquire()) if is_async else made.acquire()

    grant.release()


# Many locks


@pytest.mark.parametrize("using", STORES)
def test_renewals_progress_on_a_store_that_times_out_on_large_batches(name, using, monkeypatch):
    store, sizes = lock_store(using), []
    renew = store.renew

    def renew_few(requests, **options):
        sizes.append(len(requests))
        if len(requests) > BATCH_MAX // 2:
            raise OutcomeUnknown("The batch took too long.")
        return renew(requests, **options)

    count = 2 * BATCH_MAX
    grants = [lock(f"{name}:{each}", using=using, ttl=80).acquire() for each in range(count)]
    leases = [grant.expires_at for grant in grants]
    monkeypatch.setattr(store, "renew", renew_few)
    hold_gil(GRACE_S)  # after which every grant needs a renewal

    until(lambda: all(each.expires_at > old for each, old in zip(grants, leases, strict=True)))
    assert max(sizes) == BATCH_MAX
    for grant in grants:
        grant.release()
