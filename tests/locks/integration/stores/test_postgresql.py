"""Locks in PostgreSQL when the server, the connection or the process fails."""

from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import pytest
from django.core.management import call_command
from django.db import connections, transaction
from pytest_django import Settings

from config.servers import Servers
from coordination import lock
from coordination.connections.postgresql import pool
from coordination.exceptions import (
    InvalidArgument,
    NotOwner,
    NotSupportedByStore,
    OutcomeUnknown,
    StoreUnavailable,
)
from coordination.health import checks
from coordination.locks.core.types import Granted
from coordination.locks.stores.backends import lock_store
from coordination.locks.stores.postgresql.store import PostgresLocks
from tests.support.connections.postgresql_proxy import PostgresProxy
from tests.support.databases import ALIASES, replaced_database
from tests.support.deadlines import SHORT_S, within
from tests.support.locks.contenders import all_served, child, holding, kill, waiting
from tests.support.locks.notifications import LONG_WAIT_S, acquire_when_woken
from tests.support.locks.postgresql_locks import (
    OURS,
    STORE,
    configured,
    events,
    frozen,
    hasty,
    store,
)
from tests.support.locks.store_requests import expect_granted, held, lock_info, make_request
from tests.support.runtime.forked_child import fork, succeeded
from tests.support.runtime.interrupted_conditions import interrupted_conditions
from tests.support.transactions.ledger import execute
from tests.support.waiting import BEFORE_EXPIRY_S, pass_time, until

__all__ = ["hasty", "store"]

pytestmark = [
    pytest.mark.django_db(transaction=True, databases=ALIASES),
    pytest.mark.usefixtures("store"),
]


# The caller's transaction


def test_rollback_does_not_undo_a_grant(store: PostgresLocks) -> None:
    grants = []
    with pytest.raises(ZeroDivisionError), transaction.atomic():
        grants.append(held(lock("a").acquire()))
        _ = 1 / 0

    assert lock_info(store, "a").token == grants[0].token
    grants[0].release()


def test_other_callers_do_not_wait_for_the_holders_transaction() -> None:
    with transaction.atomic():
        grant = held(lock("a").acquire())
        with ThreadPoolExecutor(1) as other:
            assert other.submit(lock("a").acquire, wait=0).result(20) is None
        grant.release()


def test_lock_can_be_released_inside_a_failed_transaction() -> None:
    grant = held(lock("a").acquire())
    with transaction.atomic():
        with pytest.raises(Exception, match="division by zero"):
            execute("default", "SELECT 1 / 0")
        grant.release()
        transaction.set_rollback(True)


# The server


def test_locks_and_tokens_outlive_a_restart(servers: Servers, store: PostgresLocks) -> None:
    grant = held(lock("a", ttl=30).acquire())
    servers.restart("postgresql")
    connections.close_all()

    assert lock_info(store, "a").token == grant.token
    grant.renew()
    grant.release()
    assert held(lock("a").acquire()).token > grant.token


def test_a_waiter_outlives_a_restart(servers: Servers, settings: Settings) -> None:
    configured(settings, using="default")
    holder = held(lock("a", renew=False).acquire())
    with ThreadPoolExecutor(1) as thread:
        waiter = thread.submit(lock("a", wait=20).acquire)
        until(lambda: len(lock("a").info().waiters) == 1)
        servers.restart("postgresql")
        connections.close_all()
        outlasting(holder.release)

        held(waiter.result(20)).release()


def outlasting(call: Callable[[], object]) -> object:
    """Retry `call` until the server is back."""
    return until(lambda: [call()], retry_on=(StoreUnavailable, OutcomeUnknown))[0]


VERBS: dict[str, Callable[[PostgresLocks], object]] = {
    "acquire": lambda store: store.acquire(make_request("a"), waiter_ttl_ms=5_000),
    "release": lambda store: store.release(make_request("a")),
    "renew": lambda store: store.renew([make_request("a")]),
    "force_release": lambda store: lock.force_release("a", reason="stuck", actor="operator"),
    "request_revoke": lambda store: lock.request_revoke("a", reason="deploy"),
    "info": lambda store: lock("a").info(),
    "contended": lambda store: store.contended(),
    "highest_token": lambda store: store.highest_token(),
    "raise_tokens": lambda store: store.raise_tokens(1),
    "lock.acquire": lambda store: lock("a", renew=False).acquire(),
}


@pytest.mark.cases(ci=3)
@pytest.mark.alone
@pytest.mark.parametrize("connected", [True, False])
@pytest.mark.parametrize("verb", VERBS)
def test_a_frozen_server_is_an_error_within_the_deadline(
    servers: Servers, hasty: PostgresLocks, verb: str, connected: bool
) -> None:
    if connected:
        hasty.highest_token()
    else:
        pool.drop_all()
    with frozen(servers), within(SHORT_S):
        with pytest.raises((OutcomeUnknown, StoreUnavailable)) as told:
            VERBS[verb](hasty)
    if not connected:
        assert told.value.applied is False


@pytest.mark.alone
def test_timed_out_request_is_not_granted_later(hasty: PostgresLocks, settings: Settings) -> None:
    held(lock("a").acquire()).release()
    late = make_request("a")
    with transaction.atomic():
        execute("default", "SELECT FROM concord_lock WHERE name = 'a' FOR UPDATE")
        with within(SHORT_S), pytest.raises(OutcomeUnknown):
            hasty.acquire(late, waiter_ttl_ms=5_000)
        pass_time(0.1)

    store = configured(settings, using="default")
    again = expect_granted(
        store.acquire(make_request("a"), waiter_ttl_ms=0)
    )  # runs after the timed-out call, if that is still running
    assert lock_info(store, "a").token == again.token
    assert [kind for _, kind, _ in events()].count("lock.granted") == 2


def test_other_names_do_not_wait_for_one_whose_row_is_locked(store: PostgresLocks) -> None:
    held(lock("a").acquire()).release()
    with transaction.atomic():
        execute("default", "SELECT FROM concord_lock WHERE name = 'a' FOR UPDATE")
        with lock("b"):
            pass


def test_missing_tables_error_suggests_migrate(settings: Settings) -> None:
    elsewhere = configured(settings, using="bank_a")

    with pytest.raises(StoreUnavailable, match=r"migrate --database=bank_a") as told:
        elsewhere.acquire(make_request("a"), waiter_ttl_ms=0)
    assert told.value.applied is False
    messages = checks.check_servers(None, databases=["bank_a"])
    assert any("concord_event, concord_lock" in message.msg for message in messages)


def test_store_configured_after_the_first_migrations_gets_its_tables(settings: Settings) -> None:
    quiet = {"database": "bank_a", "verbosity": 0}
    with replaced_database("bank_a"):
        call_command("migrate", "coordination", **quiet)
        elsewhere = configured(settings, using="bank_a")
        call_command("migrate", "coordination", "0002", fake=True, **quiet)
        call_command("migrate", "coordination", **quiet)

        held(lock("a").acquire()).release()
        assert elsewhere.highest_token() > 0
        assert checks.check_servers(None, databases=["bank_a"]) == []


def test_an_unknown_database_is_refused_before_anything_is_sent(settings: Settings) -> None:
    with pytest.raises(InvalidArgument, match="Did you mean 'default'"):
        configured(settings, using="defualt")


def test_unsupported_database_vendor_is_rejected_before_any_io(
    settings: Settings,
) -> None:
    connections.settings["other"] = connections.settings["default"] | {
        "ENGINE": "django.db.backends.dummy"
    }
    try:
        with pytest.raises(NotSupportedByStore, match="PostgreSQL or SQLite"):
            configured(settings, using="other")
    finally:
        del connections["other"], connections.settings["other"]


# The connection


def test_retry_recovers_a_grant_whose_reply_was_lost(proxy: PostgresProxy) -> None:
    store, request = lock_store(STORE), make_request("a")
    store.highest_token()
    proxy.lose_the_next_reply()
    with pytest.raises(OutcomeUnknown):
        store.acquire(request, waiter_ttl_ms=0)
    assert proxy.lost.is_set()

    again = expect_granted(store.acquire(request, waiter_ttl_ms=0))

    assert again.token == lock_info(store, "a").token
    assert [kind for _, kind, _ in events()] == ["lock.granted"]


def test_a_release_whose_reply_was_lost_is_made_once_and_succeeds(proxy: PostgresProxy) -> None:
    grant = held(lock("a", renew=False).acquire())
    proxy.lose_the_next_reply()

    grant.release()

    assert [kind for _, kind, _ in events()] == ["lock.granted", "lock.released"]


def test_a_forced_release_whose_reply_was_lost_spares_the_next_holder(
    proxy: PostgresProxy,
) -> None:
    store, waiter = lock_store(STORE), make_request("a")
    grant = held(lock("a", renew=False).acquire())
    store.acquire(waiter, waiter_ttl_ms=5_000)
    proxy.lose_the_next_reply()

    assert lock.force_release("a", reason="stuck", actor="operator") == [grant.token]
    assert expect_granted(store.acquire(waiter, waiter_ttl_ms=5_000)).token > grant.token


def test_waiter_gets_the_lock_after_all_connections_drop(store: PostgresLocks) -> None:
    holder = held(lock("a", renew=False).acquire())
    with ThreadPoolExecutor(1) as thread:
        waiter = thread.submit(lock("a", wait=LONG_WAIT_S).acquire)
        until(lambda: store._listener.is_receiving)
        for (pid,) in execute("default", OURS, "%"):
            execute("default", "SELECT pg_terminate_backend(%s, 5000)", pid)
        holder.release()

        held(waiter.result(BEFORE_EXPIRY_S))


@pytest.mark.usefixtures("without_polling")
def test_waiter_polls_after_the_listener_reconnects(store: PostgresLocks) -> None:
    holder = held(lock("a", renew=False).acquire())
    with ThreadPoolExecutor(1) as thread:
        waiter = thread.submit(lock("a", wait=LONG_WAIT_S).acquire)
        until(lambda: store._listener.is_receiving)
        ((pid,),) = until(lambda: execute("default", OURS, f"LISTEN {store._listener.channel}"))
        execute("default", "SELECT pg_terminate_backend(%s)", pid)
        holder.release()
        grant = held(waiter.result(20))

    until(lambda: [kind for _, kind, _ in events()].count("lock.granted") == 2)
    grant.release()


@pytest.mark.alone
def test_waiters_poll_behind_a_pooler_without_listen(
    store: PostgresLocks,
) -> None:
    holder = held(lock("a").acquire())
    with ThreadPoolExecutor(1) as thread:
        waiter = thread.submit(lock("a", wait=30).acquire)
        until(lambda: store._listener.is_receiving)
        store._listener._channel = "elsewhere"  # as if each transaction used a different session
        until(lambda: not store._listener.is_receiving)
        holder.release()
        with within(1):  # any later, and the handover would expire
            held(waiter.result(20)).release()


def test_more_threads_than_connections_wait_for_one(settings: Settings) -> None:
    configured(settings, using="default")
    many = 3 * pool.OPEN_MAX
    with ThreadPoolExecutor(many) as threads:

        def work(number: int) -> int:
            with lock(f"n{number % 4}", wait=30) as grant:
                return grant.token

        tokens = list(threads.map(work, range(many)))

    assert len(set(tokens)) == many
    assert pool.pool_of("default").size <= pool.OPEN_MAX


def test_an_exception_from_a_signal_leaves_no_pool_locked(store: PostgresLocks) -> None:
    first = held(lock("a").acquire())
    with interrupted_conditions():
        lock("a").info()
    first.release()


def test_concurrent_renewals_in_opposite_orders_do_not_deadlock(settings: Settings) -> None:
    store = configured(settings, using="default")
    requests = [make_request(f"n{number}") for number in range(10)]
    for each in requests:
        expect_granted(store.acquire(each, waiter_ttl_ms=0))

    def renew(order: list[int]) -> bool:
        chosen = [requests[number] for number in order]
        return all(isinstance(answer, Granted) for _ in range(20) for answer in store.renew(chosen))

    with ThreadPoolExecutor(4) as threads:
        orders = [list(range(10)), list(range(9, -1, -1))] * 2
        assert all(threads.map(renew, orders))


# The process


def test_a_forked_child_does_not_hold_what_its_parent_holds(settings: Settings) -> None:
    store = configured(settings, using="default")
    one = lock("a", ttl=2)
    grant = held(one.acquire())

    def in_child() -> bool:
        try:
            grant.release()
        except NotOwner:
            with lock("of-the-child"):
                return grant.lost is not None and lock("a").acquire(wait=0) is None
        return False

    pid = fork(in_child)
    # the child did not disturb the parent's connections
    assert store.highest_token() >= grant.token
    assert succeeded(pid)
    assert grant.lost is None
    grant.renew()
    grant.release()


def test_killed_holder_blocks_only_until_its_lease_expires() -> None:
    with child(holding(STORE, "a", ttl=1)) as pid:
        until(lambda: lock("a").info().holders != ())
        kill(pid)
        acquire_when_woken(lock("a"))


def test_a_killed_waiter_is_skipped(store: PostgresLocks) -> None:
    holder = held(lock("a").acquire())
    with child(waiting(STORE, "a")) as pid:
        until(lambda: len(lock("a").info().waiters) == 1)
        kill(pid)
        with ThreadPoolExecutor(1) as thread:
            alive = thread.submit(lock("a", wait=20).acquire)
            until(lambda: len(lock("a").info().waiters) == 2)
            holder.release()
            held(alive.result(20)).release()


def test_contending_processes_all_acquire_without_overlap(
    settings: Settings, tmp_path: Path
) -> None:
    configured(settings, using="default")

    assert all_served(STORE, tmp_path, processes=8, rounds=10) == []
    versions = [version for version, _, _ in events("fought-over")]
    assert len(versions) >= 2 * 80
    assert versions == list(range(1, len(versions) + 1))
