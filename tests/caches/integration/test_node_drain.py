"""A drained node of a write-migrate cache owns no keys, but can still read and write."""

import threading

import pytest

from coordination.caches.backends.write_migrate import WriteMigrateCache
from coordination.exceptions import InvalidArgument, InvalidName
from tests.support.caches import cache_nodes
from tests.support.caches.cache_nodes import Node, newest
from tests.support.runtime.forked_child import fork, succeeded
from tests.support.waiting import until

location, node = cache_nodes.location, cache_nodes.node


@pytest.mark.parametrize("by_another", [False, True])
def test_drained_node_owns_no_keys_and_keeps_working(node: Node, by_another: bool) -> None:
    first, second = node(OWNER_LEASE=60, DEADLINE=61), node()
    keys = [f"key-{number}" for number in range(10)]
    first.set_many(dict.fromkeys(keys, 1))

    if by_another:
        second.drain(first.node)
    else:
        first.drain()

    assert first.nodes() == second.nodes() == [second.node]
    assert {second.owner(key) for key in keys} == {None}
    for number in range(2, 50):
        first.set("key-0", number)
        assert first.get("key-0") == newest(second, "key-0") == number
    assert first.owner("key-0") is None
    second.set("key-0", "second")
    assert newest(first, "key-0") == "second"
    until(lambda: first.get("key-0") == "second", "its copies are kept right")
    with pytest.raises(InvalidArgument, match=second.node):
        second.migrate("key-0", first.node)


def test_only_a_live_node_can_be_drained(node: Node) -> None:
    first, second = node(), node()
    second.tiers.close()

    with pytest.raises(InvalidArgument, match=f"{second.node}.*{first.node}"):
        first.drain(second.node)
    with pytest.raises(InvalidName):
        first.drain("two words")


def test_writes_during_a_drain_are_applied_once(node: Node) -> None:
    first, second = node(), node()
    first.set("key", 0)
    is_over = threading.Event()
    added: list[int] = []

    def add(cache: WriteMigrateCache) -> None:
        while not is_over.is_set():
            added.append(cache.incr("key"))

    threads = [threading.Thread(target=add, args=(each,)) for each in (first, second, first)]
    for thread in threads:
        thread.start()
    until(lambda: len(added) > 50, "all add")
    second.drain(first.node)
    far = len(added)
    until(lambda: len(added) > far + 50, "all go on")
    is_over.set()
    for thread in threads:
        thread.join()

    assert newest(first, "key") == newest(second, "key") == len(added)
    assert sorted(added) == list(range(1, len(added) + 1))
    assert second.owner("key") != first.node


def test_drained_node_does_not_steal_keys_on_read(node: Node) -> None:
    first, second = node(READS="steal"), node()
    second.set("key", 1)
    first.drain()

    assert first.get("key") == 1
    assert first.owner("key") == second.node


def test_a_child_of_a_drained_process_can_own_keys(node: Node) -> None:
    parent = node()
    parent.drain()

    def child() -> bool:
        parent.set("key", 1)
        until(lambda: parent.tiers.ownership.until > 0, "it is a node")
        parent.set("key", 2)
        return parent.owner("key") == parent.node

    assert succeeded(fork(child))
    assert parent.nodes() == []
