"""The demo's clerks acquire every kind of lock, update counters, and stop on request."""

from typing import Any

from coordination import counter
from coordination.locks.core.types import ResourceKind
from coordination.locks.stores.backends import lock_store
from examples.bank.demo.clerks import Clerks
from examples.bank.demo.counters import MAX_CUSTOMERS
from tests.support.connections.own_redis import OwnRedis
from tests.support.waiting import until


def kinds(own: OwnRedis) -> set[str]:
    """Return the kinds of resources in the store's events."""
    client: Any = own.client()
    told = [client.xrange(stream) for stream in client.keys("*:events")]
    return {fields["e"].split("\n")[1] for entries in told for _, fields in entries}


def test_clerks_take_locks_of_every_kind_and_leave_none_behind(own: OwnRedis) -> None:
    clerks = Clerks(6)
    clerks.start()
    every = {ResourceKind.LOCK, ResourceKind.SEMAPHORE, ResourceKind.ELECTION, "counter"}
    until(lambda: kinds(own) == every)
    clerks.stop(within_s=10)

    assert own.client().keys("*:held:*") == []
    assert 0 <= counter("branch:customers").get() <= MAX_CUSTOMERS
    assert lock_store("redis").contended() == []


def test_clerks_outlive_an_outage_of_their_store(own: OwnRedis) -> None:
    clerks = Clerks(2)
    clerks.start()
    until(lambda: bool(kinds(own)))
    own.kill()
    own.start()

    until(lambda: bool(kinds(own)))
    clerks.stop(within_s=10)
