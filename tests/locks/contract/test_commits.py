"""How locks interact with database transactions."""

from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from datetime import timedelta

import pytest
from django.db import DatabaseError, connections, transaction

from coordination import lock, multilock
from coordination.locks.api import Lock
from coordination.locks.client.grant import Grant
from tests.support.locks.store_requests import held


@pytest.mark.django_db(transaction=True)
def test_exit_inside_atomic_releases_after_the_commit(made: Callable[..., Lock]) -> None:
    with transaction.atomic():
        with made():
            pass
        assert made().acquire(wait=0) is None
    held(made().acquire(wait=0)).release()


@pytest.mark.django_db  # like a TestCase, which wraps the whole test in atomic()
def test_in_a_testcase_a_lock_is_free_after_its_block(made: Callable[..., Lock]) -> None:
    with made():
        pass
    held(made().acquire(wait=0)).release()


@pytest.mark.django_db(transaction=True)
def test_thread_can_reenter_before_the_commit(made: Callable[..., Lock], name: str) -> None:
    with transaction.atomic():
        with made() as first:
            pass
        with pytest.raises(ZeroDivisionError), transaction.atomic(), made() as again:
            assert again is first
            assert made().acquire(wait=0) is None
            _ = 1 / 0
        # Rolling back the inner block does not finish the outer block's work.
        assert made().acquire(wait=0) is None
        with multilock(name, using=first.store) as both:
            assert both.grants == (first,)
    held(made().acquire(wait=0)).release()


@pytest.mark.django_db(transaction=True)
def test_reentry_extends_the_lease(made: Callable[..., Lock]) -> None:
    with transaction.atomic():
        with made(ttl=5, max_hold=0.01, renew=False) as grant:
            begun = grant.expires_at
        with made(ttl=60, renew=False):
            assert grant.expires_at - begun > timedelta(seconds=50)
        with made(ttl=5):
            assert grant.may_be_renewed
            grant.renew()
            # The work done under the longer lease is not committed yet.
            assert grant.expires_at - begun > timedelta(seconds=50)


@pytest.mark.cases(ci=2)
@pytest.mark.django_db(transaction=True)
def test_a_lock_is_not_free_while_the_commit_runs(
    made: Callable[..., Lock], threads: ThreadPoolExecutor, monkeypatch: pytest.MonkeyPatch
) -> None:
    connection, found = connections["default"], list[Grant | None]()
    connection.ensure_connection()
    commit = connection._commit

    def slow_commit() -> None:
        # Sleep through two renewals, neither of which may release the lock.
        found.append(threads.submit(made().acquire, wait=1.3).result(20))
        commit()

    with transaction.atomic():
        monkeypatch.setattr(connection, "_commit", slow_commit)
        with made(ttl=1.8):
            pass

    assert found == [None]
    held(made().acquire(wait=0)).release()


@pytest.mark.django_db(transaction=True, databases=["default", "bank_a"])
def test_lock_around_two_databases_is_released_after_the_last_commit(
    made: Callable[..., Lock],
) -> None:
    with transaction.atomic("bank_a"):
        with transaction.atomic(), made():
            pass
        assert made().acquire(wait=0) is None
    held(made().acquire(wait=0)).release()


@pytest.mark.django_db(transaction=True)
@pytest.mark.parametrize("renew", [True, False])
def test_lock_is_released_after_a_rollback(made: Callable[..., Lock], renew: bool) -> None:
    with pytest.raises(ZeroDivisionError), transaction.atomic():
        with made(ttl=600, renew=renew):
            pass
        _ = 1 / 0

    with transaction.atomic():  # the same connection again
        held(made().acquire(wait=20))  # long before a renewal or the expiry


@pytest.mark.django_db(transaction=True)
def test_lost_lock_does_not_block_other_on_commit_callbacks(
    made: Callable[..., Lock], name: str, using: str
) -> None:
    ran = []
    with transaction.atomic():
        with made() as grant:
            lock.force_release(name, reason="stuck", actor="operator", using=using)
        transaction.on_commit(lambda: ran.append("after"))

    assert ran == ["after"]
    assert grant.lost is not None


def after_a_failed_hook(block: Callable[[], None]) -> None:
    with transaction.atomic():
        transaction.on_commit(lambda: 1 / 0)
        block()


def after_a_rollback(block: Callable[[], None]) -> None:
    with transaction.atomic():
        block()
        _ = 1 / 0


def after_a_failed_commit(block: Callable[[], None]) -> None:
    with transaction.atomic(), connections["default"].cursor() as cursor:
        cursor.execute("CREATE TEMP TABLE once (n int UNIQUE DEFERRABLE INITIALLY DEFERRED)")
        cursor.execute("INSERT INTO once VALUES (1), (1)")
        block()


def on_a_closed_connection(block: Callable[[], None]) -> None:
    with transaction.atomic():
        block()
        connections["default"].close()
        block()
        _ = 1 / 0


def after_a_manual_commit(block: Callable[[], None]) -> None:
    transaction.set_autocommit(False)
    with transaction.atomic():
        block()
    transaction.commit()
    _ = 1 / 0


@pytest.mark.django_db(transaction=True)
@pytest.mark.parametrize("using", ["redis"], indirect=True)
@pytest.mark.parametrize(
    "end",
    [
        after_a_failed_hook,
        after_a_rollback,
        after_a_failed_commit,
        on_a_closed_connection,
        after_a_manual_commit,
    ],
)
def test_lock_is_free_as_soon_as_its_transaction_ends(
    made: Callable[..., Lock], end: Callable[[Callable[[], None]], None]
) -> None:
    hooks = []  # keeps finalizers from releasing the lock, as a traceback can

    def block() -> None:
        with made():
            pass
        hooks.extend(connections["default"].run_on_commit)

    with pytest.raises((ZeroDivisionError, DatabaseError)):
        end(block)
    holders = made().info().holders
    connections["default"].close()

    assert holders == ()


@pytest.mark.django_db(transaction=True)
def test_lock_is_free_after_its_savepoint_is_rolled_back(made: Callable[..., Lock]) -> None:
    with transaction.atomic():
        with pytest.raises(ZeroDivisionError), transaction.atomic(), made():
            _ = 1 / 0
        assert made().info().holders == ()


@pytest.mark.django_db(transaction=True)
@pytest.mark.parametrize("using", ["redis"], indirect=True)
def test_lock_is_held_for_earlier_hooks_only(made: Callable[..., Lock]) -> None:
    seen = []

    def look() -> None:
        with transaction.atomic():
            pass
        seen.append(len(made().info().holders))

    with transaction.atomic():
        with made():
            transaction.on_commit(look)
        transaction.on_commit(look)

    assert seen == [1, 0]
