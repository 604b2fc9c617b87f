"""Lease expiry, renewal and lost locks."""

import time
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor

import pytest

from coordination import lock
from coordination.exceptions import LockLost, NotOwner
from coordination.locks.api import Lock
from coordination.locks.stores.protocol import LockStore
from tests.support.locks.store_requests import held
from tests.support.waiting import pass_time, until


def test_former_holder_cannot_release_the_new_lease(made: Callable[..., Lock]) -> None:
    former, present = made(ttl=0.1, renew=False), made()
    late = held(former.acquire())
    grant = held(present.acquire(wait=20))

    with pytest.raises(NotOwner):
        late.release()
    assert present.info().token == grant.token
    grant.release()


def test_former_holder_cannot_renew(made: Callable[..., Lock], store: LockStore) -> None:
    late = held(made(ttl=0.1, renew=False).acquire())
    grant = held(made().acquire(wait=20))

    assert store.renew([late.request, grant.request])[0] is None
    with pytest.raises(LockLost):
        late.renew()
    grant.release()


def test_client_stops_trusting_a_lease_before_it_expires(made: Callable[..., Lock]) -> None:
    before = time.monotonic()
    patient = held(made(ttl=1000, renew=False).acquire())
    assert patient.trusted_until < before + 1000
    patient.release()

    grant = held(made(ttl=0.2, renew=False).acquire())
    until(lambda: grant.lost is not None)
    with pytest.raises(LockLost, match="expired"):
        grant.ensure_held()


@pytest.mark.cases(ci=1)
def test_a_lease_is_renewed_while_it_is_held(made: Callable[..., Lock]) -> None:
    one = made(ttl=2)
    with one as grant:
        pass_time(2.2)
        grant.ensure_held()
        assert one.info().token == grant.token
        assert made().acquire(wait=0) is None


@pytest.mark.cases(ci=1, of="using")
@pytest.mark.parametrize("unlimited", [None, "none"])
def test_max_hold_setting_may_be_none(made: Callable[..., Lock], settings, unlimited) -> None:
    locks = {"TTL": 7_200, "MAX_HOLD": unlimited}
    settings.COORDINATION = settings.COORDINATION | {"LOCKS": locks}

    assert made()._options.max_hold_ms is None
    assert made(max_hold=5)._options.max_hold_ms == 5_000


@pytest.mark.cases(ci=1)
def test_renewal_stops_at_max_hold(made: Callable[..., Lock]) -> None:
    grant = held(made(ttl=0.3, max_hold=0.5).acquire())

    held(made().acquire(wait=20)).release()

    assert grant.lost is not None


def test_garbage_collected_grant_expires(made: Callable[..., Lock]) -> None:
    held(made(ttl=0.3).acquire())

    held(made().acquire(wait=20)).release()


@pytest.mark.cases(ci=1)
def test_holder_notices_a_force_release(made: Callable[..., Lock], name: str, using: str) -> None:
    one = made(ttl=3)
    with pytest.raises(LockLost), one as grant:
        lock.force_release(name, reason="stuck", actor="operator", using=using)
        until(lambda: grant.lost is not None)
        with pytest.raises(LockLost, match="no longer has"):
            grant.ensure_held()


def test_lost_lock_does_not_hide_an_exception_from_the_body(
    made: Callable[..., Lock], name: str, using: str
) -> None:
    with pytest.raises(ZeroDivisionError), made():
        lock.force_release(name, reason="stuck", actor="operator", using=using)
        _ = 1 / 0


@pytest.mark.cases(ci=1)
def test_revoked_lease_is_renewed_until_the_grace_period_ends(
    made: Callable[..., Lock], name: str, using: str
) -> None:
    grant = held(made(ttl=1.5).acquire())
    lock.request_revoke(name, reason="deploy", actor="operator", grace=1.5, using=using)

    until(lambda: grant.revoked_at is not None)
    assert grant.lost is None
    # In this thread, the wait would be a deadlock.
    with ThreadPoolExecutor(1) as pool:
        held(pool.submit(made().acquire, wait=20).result()).release()
    assert grant.lost is not None


def test_a_lease_is_never_cut_short(
    made: Callable[..., Lock], store: LockStore, name: str, using: str
) -> None:
    """The holder may miss the reply and keep trusting the earlier expiry."""
    grant = held(made(ttl=30, renew=False).acquire())
    lock.request_revoke(name, grace=0.2, using=using)
    store.renew([grant.request])

    assert made().info().holders[0].until >= grant.expires_at
    grant.release()


def test_lock_that_only_the_client_considers_lost_is_still_released(
    made: Callable[..., Lock],
) -> None:
    one = made()
    with pytest.raises(LockLost), one as grant:
        grant.trusted_until = 0.0

    assert one.info().holders == ()


def test_lock_can_be_released_inside_its_block(made: Callable[..., Lock]) -> None:
    with made() as grant:
        grant.release()
        held(made().acquire(wait=0)).release()


def test_releasing_twice_raises(made: Callable[..., Lock]) -> None:
    grant = held(made().acquire())
    grant.release()

    with pytest.raises(NotOwner, match="already released"):
        grant.release()
    with pytest.raises(NotOwner, match="not held by this object"):
        made().release()
