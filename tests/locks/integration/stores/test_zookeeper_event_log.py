"""The ZooKeeper event log, and the cleanup of nodes and watches."""

from concurrent.futures import ThreadPoolExecutor
from dataclasses import replace

import pytest

from coordination import lock
from coordination.exceptions import LockLost
from coordination.locks.core.types import Blocked, Resource, ResourceKind
from coordination.locks.stores.zookeeper import event_log
from coordination.locks.stores.zookeeper.result_nodes import RequestOutcome, create_result
from coordination.locks.stores.zookeeper.store import ZooKeeperLocks
from tests.support.connections.own_zookeeper import OwnZooKeeper
from tests.support.locks.store_requests import expect_granted, held, make_request
from tests.support.locks.zookeeper_store import client_of, names, own
from tests.support.waiting import pass_time, until

__all__ = ["own"]


def test_every_change_leaves_an_event_and_none_is_missing(own: ZooKeeperLocks) -> None:
    first, second = lock("a", owner="first"), lock("a", owner="second")
    held(first.acquire())
    waiter = make_request("a")
    own.acquire(waiter, waiter_ttl_ms=5_000)
    first.renew()
    lock.request_revoke("a", reason="deploy", actor="operator")
    first.release()
    expect_granted(own.acquire(waiter, waiter_ttl_ms=5_000))
    lock.force_release("a", reason="test", actor="operator")
    with second:
        pass
    own.release(make_request("a"))

    found = own.events()

    assert [each.position for each in found] == list(range(len(found)))
    assert [each.kind for each in found] == [
        f"lock.{kind}"
        for kind in (
            "granted",
            "waiting",
            "renewed",
            "revoke_asked",
            "released",
            "granted",
            "forced",
            "granted",
            "released",
            "release_refused",
        )
    ]
    assert {each.resource for each in found} == {Resource(ResourceKind.LOCK, "a")}
    tokens = [each.token for each in found if each.kind == "lock.granted"]
    assert None not in tokens
    assert tokens == sorted(set(tokens), key=str)
    assert found[0].fields["owner"] == "first"
    assert found[6].fields["reason"] == "test"
    assert own.events(after=found[4].position) == found[5:]


def test_positions_have_no_gap_over_the_segments_of_the_log(
    own: ZooKeeperLocks, threads: ThreadPoolExecutor, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(event_log, "SEGMENT_EVENTS", 20)
    monkeypatch.setattr(event_log, "SEGMENTS_RETAINED", 3)
    seen_so_far: dict[int, str] = {}

    def work(number: int) -> None:
        for _ in range(25):
            with lock(f"a{number}"):
                pass

    def read() -> None:
        last = max(seen_so_far, default=-1)
        seen_so_far.update({each.position: each.id for each in own.events(after=last)})

    working = [threads.submit(work, number) for number in range(4)]
    while not all(each.done() for each in working):
        read()
    for each in working:
        each.result()
    read()

    assert list(seen_so_far) == list(range(200))
    until(lambda: own.events()[0].position > 0)


def test_expiry_and_rejected_release_record_events(own: ZooKeeperLocks) -> None:
    late = held(lock("a", ttl=0.05, renew=False).acquire())
    until(lambda: lock("a").info().holders == ())
    with pytest.raises(LockLost):
        late.renew()
    own.release(late.request)

    kinds = [each.kind for each in own.events()]
    assert kinds == ["lock.granted", "lock.expired", "lock.release_refused"]


def test_expired_claim_is_removed_without_another_request(
    own: ZooKeeperLocks, own_zookeeper: OwnZooKeeper, root: str
) -> None:
    held(lock("a", ttl=0.1, renew=False).acquire())
    until(lambda: names(own_zookeeper, root) == [])
    assert [each.kind for each in own.events()] == ["lock.granted", "lock.expired"]


def test_many_names_leave_nothing_behind_but_events(
    own: ZooKeeperLocks, own_zookeeper: OwnZooKeeper, root: str
) -> None:
    for number in range(30):
        own.acquire(
            request := replace(make_request(f"n{number}/x"), result_ttl_ms=100), waiter_ttl_ms=0
        )
        own.release(request)

    with own_zookeeper.client() as client:
        top = f"{root}/concord"
        until(
            lambda: (
                not any(client.get_children(f"{top}/{each}") for each in (*ResourceKind, "done"))
            )
        )


def test_repeated_polls_register_only_one_watch(
    own: ZooKeeperLocks, own_zookeeper: OwnZooKeeper, root: str
) -> None:
    holder, waiter = make_request("a", ttl_ms=60_000), make_request("a")
    expect_granted(own.acquire(holder, waiter_ttl_ms=0))
    for _ in range(20):
        assert isinstance(own.acquire(waiter, waiter_ttl_ms=5_000), Blocked)

    kept = client_of()._child_watchers
    assert sum(len(watchers) for watchers in kept.values()) == 1
    own.release(waiter)
    own.release(holder)
    until(lambda: not sum(len(watchers) for watchers in kept.values()))


def test_waiter_reads_only_one_other_claim(own: ZooKeeperLocks) -> None:
    requests = [make_request("a", ttl_ms=60_000) for _ in range(6)]
    for request in (*requests, *requests):
        own.acquire(request, waiter_ttl_ms=60_000)
    watched = client_of()._child_watchers

    assert sorted(len(watchers) for watchers in watched.values() if watchers) == [1] * 5


def test_full_segment_removes_all_results_that_exited_processes_left(
    use, own_zookeeper: OwnZooKeeper, root: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    own = use(f"{own_zookeeper.hosts}{root}", deadline_s=20, session_s=10)
    own.raise_tokens(0)  # Creates the store's nodes.
    monkeypatch.setattr(event_log, "SEGMENT_EVENTS", 2)
    results = f"{root}/concord/done"
    own._shared.start_operation(20_000).commit(
        *(
            create_result(f"{results}/{number}", RequestOutcome.RELEASED, result_ttl_ms=1)
            for number in range(600)
        )
    )
    pass_time(0.01)

    for number in range(3):
        own.acquire(make_request(f"a{number}", ttl_ms=60_000), waiter_ttl_ms=0)

    with own_zookeeper.client() as client:
        until(lambda: not client.get_children(results))
