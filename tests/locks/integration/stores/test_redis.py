"""The Redis store under server and process failures, and the events that it records."""

import os
import secrets
import shutil

import pytest
from pytest_django import Settings

from coordination import lock
from coordination.connections.redis.store import RedisStore
from coordination.exceptions import (
    LockLost,
    NotOwner,
    NotSupportedByStore,
    OutcomeUnknown,
    StoreUnavailable,
)
from coordination.locks.api import Lock
from coordination.locks.client.grant import Grant
from coordination.locks.core.types import Granted
from coordination.locks.stores.backends import lock_store
from coordination.locks.stores.redis.store import RedisLocks
from tests.support.connections.losing_proxy import LosingProxy
from tests.support.connections.own_redis import CuttingProxy, OwnRedis, unresponsive
from tests.support.deadlines import SHORT_S, within
from tests.support.locks.redis_locks import events, own
from tests.support.locks.store_requests import expect_granted, held, make_request
from tests.support.transactions.unfinished import end_holding
from tests.support.waiting import pass_time, until

pytestmark = pytest.mark.cases(valkey=1)

__all__ = ["own"]


def test_every_change_leaves_an_event_and_none_is_missing(own: OwnRedis) -> None:
    first, second = lock("a", owner="first"), lock("a", owner="second")
    held(first.acquire())
    store = lock_store("redis")
    waiter = make_request("a")
    store.acquire(waiter, waiter_ttl_ms=5_000)
    first.renew()
    first.release()
    expect_granted(store.acquire(waiter, waiter_ttl_ms=5_000))
    lock.force_release("a", reason="test", actor="operator")
    with second:
        pass

    found = events(own)

    stamps = [stamp for stamp, _ in found]
    assert stamps == sorted(set(stamps))
    assert [(event.what, event.resource.name) for _, event in found] == [
        (f"lock.{kind}", "a")
        for kind in (
            "granted",
            "waiting",
            "renewed",
            "released",
            "handed",
            "granted",
            "forced",
            "granted",
            "released",
        )
    ]
    tokens = [event.token for _, event in found if event.what == "lock.granted"]
    assert tokens == sorted(set(tokens))
    assert found[6][1].data["reason"] == "test"


def test_rejected_release_and_expiry_record_events(own: OwnRedis) -> None:
    late = held(lock("a", ttl=0.05, renew=False).acquire())
    until(lambda: lock("a").info().holders == ())
    with pytest.raises(LockLost):
        late.renew()
    lock_store("redis").release(late.request)

    kinds = [event.what for _, event in events(own)]
    assert kinds == ["lock.granted", "lock.expired", "lock.release_refused"]


def test_retry_recovers_a_grant_whose_reply_was_lost(own: OwnRedis) -> None:
    request = make_request("a")
    # Load the script first, or the dropped reply would be the NOSCRIPT error.
    held(lock("a").acquire()).release()
    with CuttingProxy(own.port, cut_after=0) as proxy:
        cut = RedisLocks(RedisStore("cut", proxy.url), node="test")
        with pytest.raises(OutcomeUnknown):
            cut.acquire(request, waiter_ttl_ms=0)

    assert [each.id for each in lock("a").info().holders] == [request.id]
    again = expect_granted(lock_store("redis").acquire(request, waiter_ttl_ms=0))

    assert again.token == lock("a").info().token
    assert [event.what for _, event in events(own)].count("lock.granted") == 2


@pytest.mark.cases(ci=2)
@pytest.mark.alone
@pytest.mark.parametrize("verb", ["acquire", "release", "renew", "info", "force_release"])
def test_a_frozen_server_is_an_error_within_the_deadline(own: OwnRedis, verb: str) -> None:
    one = lock("a", renew=False)
    if verb in ("release", "renew"):
        held(one.acquire())
    calls = {
        "force_release": lambda: lock.force_release("a", reason="stuck", actor="operator"),
        **{each: getattr(one, each) for each in ("acquire", "release", "renew", "info")},
    }
    with unresponsive(own):
        with within(SHORT_S), pytest.raises((OutcomeUnknown, StoreUnavailable)):
            calls[verb]()


def test_release_with_a_lost_reply_can_be_retried(own: OwnRedis) -> None:
    grant = held(lock("a").acquire())
    with unresponsive(own):
        with pytest.raises(OutcomeUnknown):
            grant.release()

    grant.release()

    assert lock("a").info().holders == ()


def test_lost_release_reply_does_not_fail_the_block(own: OwnRedis, settings: Settings) -> None:
    with LosingProxy(own.port) as proxy:
        store = {"BACKEND": "redis", "LOCATION": proxy.url}
        settings.COORDINATION = {"NODE": "test", "STORES": {"redis": store}, "DEFAULT": "redis"}
        with lock("a"):
            proxy.lose()
        assert proxy.lost == 1
        assert lock("a").info().holders == ()


def test_renewal_and_handover_work_while_redis_is_out_of_memory(own: OwnRedis) -> None:
    """A queue or cache that fills Redis must not make every lease expire."""
    grant = held(lock("a", renew=False).acquire())
    store, waiter = lock_store("redis"), make_request("a")
    store.acquire(waiter, waiter_ttl_ms=5_000)
    with own.client() as client:
        client.config_set("maxmemory", 1)
    with pytest.raises(StoreUnavailable, match="OOM"):
        lock("b").acquire(wait=0)

    before = grant.expires_at
    grant.renew()
    assert grant.expires_at > before
    assert lock.request_revoke("a", reason="to make room", actor="operator") == 1
    grant.release()
    (claimed,) = store.renew([waiter])

    assert isinstance(claimed, Granted)
    assert claimed.token > grant.token


def test_one_lease_that_cannot_be_renewed_does_not_lose_the_others(own: OwnRedis) -> None:
    grant, spoilt = held(lock("a", ttl=2).acquire()), held(lock("b", ttl=2).acquire())
    (key,) = own.client().keys("*:held:lock:b")
    own.client().delete(key)
    own.client().set(key, "no hash")

    until(lambda: spoilt.lost is not None)
    first_end = grant.expires_at
    until(lambda: grant.expires_at > first_end)
    assert grant.lost is None
    grant.release()


def test_tokens_rise_in_one_microsecond_and_when_the_clock_was_set_back(own: OwnRedis) -> None:
    """Raising the tokens an hour ahead has the same effect as setting the clock back."""
    before = held(lock("a").acquire())
    before.release()
    ahead = before.token + 3_600_000_000
    lock_store("redis").raise_tokens(ahead)

    tokens = []
    for _ in range(3):
        with lock("a") as grant:
            tokens.append(grant.token)

    # Every second event is a release.
    assert tokens == [ahead + 1, ahead + 3, ahead + 5]
    assert lock_store("redis").highest_token() == ahead + 6
    assert lock("a").info().at < before.expires_at


def test_a_lock_is_still_held_after_a_restart(durable: OwnRedis) -> None:
    one = lock("a", ttl=30)
    grant = held(one.acquire())
    waiter = make_request("a")
    lock_store("redis").acquire(waiter, waiter_ttl_ms=60_000)
    durable.kill()
    durable.start()

    grant.renew()
    assert (one.info().token, len(one.info().waiters)) == (grant.token, 1)
    grant.release()
    assert (
        expect_granted(lock_store("redis").acquire(waiter, waiter_ttl_ms=60_000)).token
        > grant.token
    )


def test_tokens_rise_when_redis_was_set_back_to_an_older_file(
    durable: OwnRedis, tmp_path_factory: pytest.TempPathFactory
) -> None:
    """This simulates restoring a backup, or failing over to a replica that lags."""
    held(lock("a").acquire()).release()
    older = tmp_path_factory.mktemp("backup") / "files"
    shutil.copytree(durable.folder, older)
    late = held(lock("a", renew=False).acquire())
    durable.kill()
    shutil.rmtree(durable.folder)
    shutil.copytree(older, durable.folder)
    durable.start()

    newer = held(lock("a").acquire())

    assert newer.token > late.token  # so the former holder's writes are rejected
    with pytest.raises(NotOwner):
        late.release()
    assert lock("a").info().token == newer.token


def test_tokens_increase_after_redis_loses_all_data(own: OwnRedis) -> None:
    before = held(lock("a", renew=False).acquire()).token
    own.kill()
    own.start()

    assert held(lock("a").acquire()).token > before


def test_holder_notices_that_redis_lost_its_lock(own: OwnRedis) -> None:
    grant = held(lock("a", ttl=3).acquire())
    own.client().flushall()

    until(lambda: grant.lost is not None)
    with pytest.raises(LockLost, match="no longer has"):  # not by its own clock
        grant.ensure_held()


def test_leases_are_renewed_over_a_short_outage(own: OwnRedis) -> None:
    grant = held(lock("a", ttl=4).acquire())
    first_end = grant.expires_at
    with unresponsive(own):
        pass_time(2)  # the first renewal times out

    until(lambda: grant.expires_at > first_end)
    assert grant.lost is None
    grant.release()


def test_scripts_are_reloaded_after_a_flush(own: OwnRedis) -> None:
    grants = [held(lock(f"a{number}").acquire()) for number in range(3)]
    own.client().script_flush()

    renewed = lock_store("redis").renew([grant.request for grant in grants])

    assert [each is not None for each in renewed] == [True] * 3


def test_a_forked_child_does_not_hold_what_its_parent_holds(own: OwnRedis) -> None:
    one = lock("a", ttl=2)
    grant = held(one.acquire())

    def child(held_by_parent: Grant, contender: Lock) -> bool:
        try:
            held_by_parent.release()
        except NotOwner:
            return held_by_parent.lost is not None and contender.acquire(wait=0) is None
        return False

    pid = os.fork()
    if pid == 0:
        os._exit(0 if child(grant, lock("a")) else 1)
    _, status = os.waitpid(pid, 0)

    assert os.waitstatus_to_exitcode(status) == 0
    assert grant.lost is None
    renewed_until = grant.expires_at
    until(lambda: grant.expires_at > renewed_until)
    grant.release()


def test_many_names_leave_nothing_behind_but_events(own: OwnRedis) -> None:
    for _ in range(50):
        with lock(f"n:{secrets.token_hex(4)}"):
            pass

    keys = own.client().keys("*")
    left = {"answer" if ":answer:" in key else key.rsplit(":", 1)[-1] for key in keys}
    assert left == {"events", "answer"}
    assert all(own.client().pttl(key) > 0 for key in keys if ":answer:" in key)


def test_store_without_lock_support_is_rejected_before_any_io(settings: Settings) -> None:
    broker = {"BACKEND": "rabbitmq", "LOCATION": "amqp://nowhere.invalid"}
    settings.COORDINATION = {
        "STORES": {"database": {"BACKEND": "database"}, "broker": broker},
        "DEFAULT": "database",
    }
    with pytest.raises(NotSupportedByStore, match="'rabbitmq'"):
        lock("a", using="broker")


def test_process_exits_while_a_generator_still_holds_a_lock(own: OwnRedis) -> None:
    end_holding("a", {"BACKEND": "redis", "LOCATION": own.url})
    held(lock("a").acquire(wait=0)).release()
