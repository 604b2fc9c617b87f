"""Handovers in Redis, and the lease that the new holder may rely on."""

import asyncio
import time
from concurrent.futures import Future, ThreadPoolExecutor
from dataclasses import replace
from typing import Any

import pytest

from coordination import lock
from coordination.connections.redis.pending_replies import PendingScript
from coordination.connections.redis.store import Script
from coordination.exceptions import LockLost, OutcomeUnknown, StoreUnavailable
from coordination.locks.client import explicit_calls
from coordination.locks.client.acquisition import acquire
from coordination.locks.client.grant import Grant
from coordination.locks.core.types import Blocked, LastPoll, LockMode, Resource, ResourceKind
from coordination.locks.stores.backends import lock_store
from tests.support.connections.own_redis import OwnRedis, as_only_store, own
from tests.support.deadlines import SHORT_S, within
from tests.support.locks.redis_locks import events
from tests.support.locks.store_requests import expect_granted, held, make_request
from tests.support.waiting import pass_time, until

__all__ = ["own"]


def waits_for(name: str, pool: ThreadPoolExecutor) -> Future[Grant | None]:
    """Start another caller that waits for the lock."""
    asking = pool.submit(lock(name, owner="second", ttl=30).acquire, wait=10)
    until(lambda: len(lock(name).info().waiters) == 1)
    return asking


def test_handover_becomes_a_full_lease(own: OwnRedis) -> None:
    first = held(lock("a", renew=False).acquire())
    with ThreadPoolExecutor() as pool:
        asking = waits_for("a", pool)
        first.release()
        second = held(asking.result())

        assert second.token == lock("a").info().token
        until(lambda: lock("a").info().ttl_left > 25)
        until(lambda: (second.expires_at - second.acquired_at).total_seconds() > 25)
        second.release()
    assert [event.what for _, event in events(own)][-3:] == [
        "lock.handed",
        "lock.granted",
        "lock.released",
    ]


async def test_task_confirms_a_handover_without_blocking_the_event_loop(
    own: OwnRedis, monkeypatch: pytest.MonkeyPatch
) -> None:
    await asyncio.to_thread(listening)
    accepted: list[object] = []
    monkeypatch.setattr(lock_store("redis"), "accept_handover", lambda *args: accepted.append(args))
    first = held(await lock("a", renew=False).aacquire())
    waiter = asyncio.create_task(lock("a", ttl=600).aacquire(wait=60))
    await asyncio.to_thread(until, lambda: lock("a").info().waiters)
    await first.arelease()
    second = held(await waiter)

    assert accepted == []
    assert second.trusted_until - time.monotonic() > 300
    assert [event.what for _, event in events(own)][-2:] == ["lock.handed", "lock.granted"]
    await second.arelease()


def test_confirmation_counts_even_if_no_thread_read_the_reply(own: OwnRedis) -> None:
    """This simulates a lock body that holds the GIL, so that no other thread runs."""
    listening()
    first = held(lock("a", renew=False).acquire())
    with ThreadPoolExecutor() as pool:
        asking = pool.submit(bare_wait, "a")
        until(lambda: len(lock("a").info().waiters) == 1)
        first.release()
        second = held(asking.result())
        until(lambda: time.monotonic() > second.trusted_until)

        second.ensure_held()
        second.release()


def listening() -> None:
    """Subscribe now, so that later waiters get the handover notification without polling."""
    with lock_store("redis").wakeup(make_request("somewhat")) as wakeup:
        until(lambda: wakeup.wait(1))


def bare_wait(name: str) -> Grant:
    """Wait with `auto_renew` set, but without starting the renewal thread."""
    request, store = make_request(name, ttl_ms=30_000), lock_store("redis")
    taken = acquire(store, request, wait_s=10, auto_renew=True)
    assert taken is not None
    assert taken.confirmation is not None
    return Grant(
        request,
        taken,
        store=store,
        waited=0,
        max_hold_ms=None,
        renewals=None,
        releaser=explicit_calls,
    )


def test_rejected_confirmation_is_renewed_in_time(own: OwnRedis) -> None:
    first = held(lock("a", renew=False).acquire())
    with ThreadPoolExecutor() as pool:
        asking = waits_for("a", pool)
        own.client().script_flush()
        first.release()
        second = held(asking.result())

        until(lambda: lock("a").info().ttl_left > 25)
        second.ensure_held()
        second.release()


def test_immediately_forced_handover_is_lost(own: OwnRedis) -> None:
    listening()
    request, store = make_request("a"), lock_store("redis")
    first = held(lock("a", renew=False).acquire())
    with store.wakeup(request) as wakeup:
        sent_at = time.monotonic()
        answer = store.acquire(request, waiter_ttl_ms=5_000)
        assert isinstance(answer, Blocked)
        first.release()
        until(lambda: wakeup.wait(1))
        lock.force_release("a", reason="test", actor="operator")
        taken = store.accept_handover(
            request, wakeup.take_payload() or b"", LastPoll(answer, sent_at)
        )
    assert taken is not None

    late = Grant(
        request,
        taken,
        store=store,
        waited=0,
        max_hold_ms=None,
        renewals=None,
        releaser=explicit_calls,
    )

    with pytest.raises(LockLost):
        late.renew()
    assert late.token < held(lock("a", renew=False).acquire()).token


@pytest.mark.alone
def test_frozen_server_does_not_extend_the_wait(own: OwnRedis, settings) -> None:
    as_only_store(own, settings, deadline_s=SHORT_S)
    first = held(lock("a", renew=False).acquire())
    one = lock("a")
    with ThreadPoolExecutor() as pool:
        asking = pool.submit(one.acquire, wait=1)
        until(lambda: len(lock("a").info().waiters) == 1)
        own.freeze()
        try:
            with within(1 + SHORT_S):
                with pytest.raises((OutcomeUnknown, StoreUnavailable)):
                    asking.result()
        finally:
            own.thaw()
    first.release()


def test_party_passes_a_barrier_without_reading_the_other_parties(own: OwnRedis) -> None:
    """Otherwise the last parties of a large barrier would expire before their turn."""
    store, gate = lock_store("redis"), Resource(ResourceKind.BARRIER, "a")
    parties = [
        replace(make_request("a", mode=LockMode.PARTY, ttl_ms=60_000), resource=gate, limit=3)
        for _ in range(3)
    ]
    for each in parties:
        store.acquire(each, waiter_ttl_ms=60_000)
    own.client().config_resetstat()

    expect_granted(store.acquire(parties[0], waiter_ttl_ms=60_000))
    store.release(parties[0])

    assert "cmdstat_hgetall" not in own.client().info("commandstats")


def test_heartbeat_is_due_at_once_while_dead_waiters_block_a_free_lock(own: OwnRedis) -> None:
    """One script removes only 64 of them, and a killed process may have left a thousand."""
    store, holder = lock_store("redis"), make_request("a", ttl_ms=60_000)
    *dead, live = (make_request("a") for _ in range(200))
    for each in (holder, *dead, live):
        store.acquire(each, waiter_ttl_ms=60_000)
    store.heartbeat({live.resource: [each.id for each in dead]}, waiter_ttl_ms=1)
    pass_time(0.01)
    store.release(holder)

    replies = [store.heartbeat({live.resource: [live.id]}, waiter_ttl_ms=60_000) for _ in range(3)]

    assert [reply.retry_after_ms for (reply,) in replies[:2]] == [0, 0]
    assert [each.id for each in lock("a").info().holders] == [live.id]


def test_formerly_contended_names_leave_no_keys(own: OwnRedis) -> None:
    store = lock_store("redis")
    for name in ("a", "b", "c"):
        first = held(lock(name, renew=False).acquire())
        waiter = make_request(name)
        store.acquire(waiter, waiter_ttl_ms=5_000)
        first.release()
        store.release(waiter)

    assert own.client().keys("*:contended") == []


def test_pause_during_confirmation_does_not_extend_the_lease(
    own: OwnRedis, monkeypatch: pytest.MonkeyPatch
) -> None:
    listening()
    first = held(lock("a", renew=False).acquire())
    begin = Script.begin

    def slow(*args: Any, **given: Any) -> PendingScript:
        begun = begin(*args, **given)
        pass_time(0.4)
        return begun

    monkeypatch.setattr(Script, "begin", slow)
    with ThreadPoolExecutor() as pool:
        asking = pool.submit(bare_wait, "a")
        until(lambda: len(lock("a").info().waiters) == 1)
        first.release()
        second = held(asking.result())
    until(lambda: second.read_confirmation(timeout_s=0.1))

    left_s = lock("a").info().ttl_left
    trusted_s = second.trusted_until - time.monotonic()
    assert trusted_s < left_s
    second.release()
