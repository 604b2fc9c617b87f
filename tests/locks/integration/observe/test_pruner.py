"""Old lock history is pruned, and records can be rebuilt from the rest."""

from __future__ import annotations

import pytest

from coordination import lock
from coordination.base.observer.event_log import EventLog
from coordination.base.observer.rebuild import rebuild
from coordination.locks.observe.pruner import LockPruner
from coordination.locks.observe.records import LockGrant, LockRecord
from coordination.locks.observe.writer import LockProjection
from coordination.locks.stores.backends import lock_store
from tests.support.connections.own_redis import OwnRedis
from tests.support.locks.observers import audit, kinds, observe, record, use
from tests.support.locks.store_requests import held, make_request
from tests.support.observing.observer_steps import run_sql

pytestmark = pytest.mark.django_db(transaction=True)


def test_old_history_is_replaced_by_a_snapshot(own: OwnRedis) -> None:
    use("free", 3)
    keeper = held(lock("kept", owner="keeper", renew=False).acquire())
    for _ in range(5):
        keeper.renew()
    lock_store("redis").acquire(make_request("kept"), waiter_ttl_ms=60_000)
    observe()
    audit()
    run_sql("UPDATE concord_event SET at = at - interval '8 days'")
    rebuild(EventLog("default"), [LockProjection()])
    before = record("kept")
    drain_once(LockPruner("default"))

    assert not LockRecord.objects.filter(name="free").exists()
    assert kinds("free") == []
    assert kinds("kept") == ["resynced"]
    assert LockGrant.objects.get().owner == "keeper"

    rebuild(EventLog("default"), [LockProjection()])
    after = record("kept")
    assert (after.holders, after.waiters) == (before.holders, before.waiters)
    assert (after.version, after.changed_at) == (before.version, before.changed_at)
    assert not after.gap

    use("free")
    keeper.release()
    observe()
    assert (record("kept").gap, record("free").gap) == (False, False)
    assert kinds("kept")[:2] == ["resynced", "released"]


def drain_once(pruner: LockPruner) -> None:
    """Prune every resource once."""
    while pruner.step():
        pass


def test_recent_or_unaudited_events_are_not_pruned(own: OwnRedis) -> None:
    use("a", 3)
    observe()
    run_sql("UPDATE concord_event SET at = at - interval '8 days' WHERE version < 3")
    drain_once(LockPruner("default"))
    assert len(kinds("a")) == 6


def test_only_the_last_thousand_grants_are_retained(
    own: OwnRedis, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("coordination.locks.observe.pruner.GRANTS_RETAINED", 3)
    use("a", 5)
    keeper = held(lock("a", renew=False).acquire())
    observe()
    drain_once(LockPruner("default"))

    kept = list(LockGrant.objects.order_by("token").values_list("token", flat=True))
    assert len(kept) == 3
    assert kept[-1] == keeper.token
