"""Each key of a write-migrate cache has one owner, which releases it on request."""

import subprocess
import sys
import threading
from itertools import pairwise

import pytest
from django.core.exceptions import ImproperlyConfigured

from coordination.caches.backends.write_migrate import WriteMigrateCache
from coordination.caches.stores.redis.store import shard_of
from coordination.exceptions import InvalidArgument, InvalidName
from tests.support.caches import cache_nodes
from tests.support.caches.cache_nodes import Node, name_of, newest
from tests.support.connections.own_redis import OwnRedis, own_redis  # noqa: F401
from tests.support.runtime.forked_child import fork, succeeded
from tests.support.waiting import until

location, node = cache_nodes.location, cache_nodes.node


def test_writer_of_a_key_owns_it(node: Node) -> None:
    first, second = node(), node()

    first.set("key", 1)
    assert first.owner("key") == second.owner("key") == first.node
    second.set("key", 2)
    assert first.owner("key") == second.owner("key") == second.node

    assert newest(first, "key") == newest(second, "key") == 2
    entry = second.get_entry("key")
    assert entry is not None
    assert (entry.owner, entry.bound) == (second.node, 0)
    assert first.owner("nothing") is None


def test_set_many_transfers_many_keys(node: Node) -> None:
    first, second = node(), node()
    keys = [f"key-{number}" for number in range(50)]
    first.set_many(dict.fromkeys(keys, 1))

    assert second.set_many(dict.fromkeys(keys, 2)) == []

    assert {first.owner(key) for key in keys} == {second.node}
    with first.reading("linearizable"):
        assert first.get_many(keys) == dict.fromkeys(keys, 2)
    first.delete_many(keys)
    with second.reading("linearizable"):
        assert second.get_many(keys) == {}


def test_a_former_owner_cannot_write(node: Node) -> None:
    """A delayed write carries the number of its expired ownership period (epoch), so Redis rejects
    it.
    """
    first, second = node(), node()
    first.set("key", "first")
    name = name_of(first, "key")
    values, epoch = first.tiers.values, first.tiers.ownership.tracked_keys[name].epoch

    second.set("key", "second")
    late = values._set.once(
        values._call(name, b"i", payload=b"1"),
        node=first.node,
        epoch=epoch,
        next_owner="",
        mode="request",
    )

    assert late == [b"lost", None]
    assert newest(first, "key") == newest(second, "key") == "second"
    assert second.owner("key") == second.node


def test_an_owner_reads_from_memory_alone(node: Node, own_redis: OwnRedis) -> None:  # noqa: F811
    cache = node(location=own_redis.url, READS="forward")
    cache.set("key", 0)
    near, shard = cache.tiers.near, shard_of(name_of(cache, "key"))
    until(lambda: near.numbers[shard] > 0, "it has heard of the first change")
    cache.set("key", [1, 2])
    assert newest(cache, "key") == [1, 2]

    own_redis.freeze()
    try:
        assert newest(cache, "key") == [1, 2]
        assert cache.get("key") == [1, 2]
    finally:
        own_redis.thaw()


def test_an_owner_that_lost_its_lease_reads_what_others_wrote(node: Node) -> None:
    first, second = node(), node()
    first.set("key", 1)
    first.tiers.listener.close()  # it no longer receives requests or renews its lease

    second.set("key", 2)

    assert newest(first, "key") == 2
    assert second.owner("key") == second.node


def test_acknowledged_write_is_in_redis(node: Node) -> None:
    first, second = node(), node()
    for number in range(50):
        first.set("key", number)
        assert newest(second, "key") == number
    assert second.owner("key") == first.node


def test_late_and_repeated_messages_change_nothing(node: Node) -> None:
    first, second = node(), node()
    name = name_of(first, "key")
    first.set("key", 1)
    epoch = first.tiers.ownership.tracked_keys[name].epoch
    second.set("key", 2)
    first.set("key", 3)

    for _ in range(2):
        first.tiers.listener.handle_message(
            b"r %d %b" % (epoch, name)
        )  # a release request for an earlier epoch
        # a grant of a key that another node now owns
        second.tiers.listener.handle_message(b"g " + name)

    assert second.owner("key") == first.node
    assert newest(first, "key") == newest(second, "key") == 3


def test_a_key_migrates_with_its_value(node: Node) -> None:
    first, second = node(), node()
    first.set("key", [1])

    assert first.migrate("key", second.node) is True

    name = name_of(second, "key")
    until(
        lambda: second.tiers.local_copy(name) is not None, "its value is in the memory of the other"
    )
    assert first.owner("key") == second.node
    assert newest(second, "key") == [1]
    assert first.migrate("nothing", second.node) is False


def test_migration_to_a_dead_node_is_rejected(node: Node) -> None:
    first, second = node(), node()
    first.set("key", 1)
    dead = second.node
    second.tiers.close()

    with pytest.raises(InvalidArgument, match=f"'{dead}'.*Live nodes: {first.node}"):
        first.migrate("key", dead)
    with pytest.raises(InvalidName):
        first.migrate("key", "two words")

    assert first.owner("key") == first.node


def test_non_owners_read_by_snapshot_forward_or_steal(node: Node) -> None:
    owner = node(NOTIFY="invalidate")
    forward, steal, snapshot = node(READS="forward"), node(READS="steal"), node()
    owner.set("key", 0)

    for number in range(1, 20):
        owner.set("key", number)
        assert forward.get("key") == number
    assert snapshot.owner("key") == owner.node
    until(lambda: snapshot.get("key") == 19, "copies have heard of it")
    assert snapshot.owner("key") == owner.node
    assert steal.get("key") == 19
    assert snapshot.owner("key") == steal.node


def test_contended_key_stays_unowned_for_a_cooldown(node: Node) -> None:
    nodes = [node(), node()]
    owners = []
    for number in range(100):
        nodes[number % 2].set("key", number)
        owners.append(nodes[0].owner("key"))

    moves = sum(before != after for before, after in pairwise(owners))
    assert None in owners
    assert moves < 20
    assert newest(nodes[0], "key") == newest(nodes[1], "key") == 99

    def is_owned() -> bool:
        nodes[0].set("key", 100)
        return nodes[0].owner("key") == nodes[0].node

    until(is_owned, "one of them has it to itself again")


def test_writer_does_not_wait_for_a_closed_node(node: Node) -> None:
    first, second = node(OWNER_LEASE=600, DEADLINE=601), node(DEADLINE=5)
    first.set("key", 1)
    assert second.owner("key") == first.node
    first.tiers.close()

    second.set("key", 2)
    assert newest(second, "key") == 2


ENDING = """
import sys, threading
from coordination.caches.backends.write_migrate import WriteMigrateCache

options = {"OWNER_LEASE": 600, "DEADLINE": 601}
cache = WriteMigrateCache(sys.argv[1], {"KEY_PREFIX": sys.argv[2], "OPTIONS": options})
while cache.tiers.ownership.until < 0:
    cache.set("key", [1])
    threading.Event().wait(0.01)
cache.set("key", [2])
print(cache.owner("key") == cache.node)
"""


def test_writer_does_not_wait_for_an_exited_process(node: Node, location: str) -> None:
    heir = node()
    prefix = name_of(heir, "").decode().partition(":")[0]

    command = [sys.executable, "-c", ENDING, location, prefix]
    ended = subprocess.run(command, capture_output=True, text=True, check=True)

    assert (ended.stdout, ended.stderr) == ("True\n", "")
    heir.set("key", [3])
    assert heir.owner("key") == heir.node


def test_forked_child_is_a_separate_node(node: Node) -> None:
    parent = node()
    parent.set("key", 1)
    name = parent.node

    def child() -> bool:
        assert parent.tiers.ownership.tracked_keys == {}
        parent.set("key", 2)
        return parent.node != name

    assert succeeded(fork(child))

    assert parent.node == name
    assert newest(parent, "key") == 2


def test_clear_invalidates_the_local_copies_of_owners(node: Node) -> None:
    first, second = node(), node()
    for number in range(20):
        first.set("key", number)
        second.clear()
        assert newest(first, "key") is None


def test_home_policy_follows_the_hash_ring(node: Node) -> None:
    nodes = [node(OWNER="home") for _ in range(3)]
    names = {key: name_of(nodes[0], key) for key in (f"key-{number}" for number in range(30))}

    def homes(of: WriteMigrateCache) -> dict[str, str | None]:
        return {key: of.tiers.placement.after_write(name) for key, name in names.items()}

    def all_agree() -> bool:
        return all(set(homes(each).values()) == {one.node for one in nodes} for each in nodes)

    until(all_agree, "all know of each other")
    home = homes(nodes[0])
    for key in names:
        nodes[0].set(key, 1)
    assert {key: nodes[1].owner(key) for key in names} == home

    more = node(OWNER="home")
    until(lambda: more.node in homes(nodes[0]).values(), "the ring is another")
    assert {key: nodes[1].owner(key) for key in names} == home

    more.drain()
    until(lambda: more.node not in homes(nodes[0]).values(), "it is no home any more")


def test_next_reader_policy(node: Node) -> None:
    first, second = node(OWNER="next_reader"), node(OWNER="next_reader")
    first.set("key", 1)
    assert first.owner("key") is None
    assert second.get("key") == 1
    assert first.owner("key") == second.node


def last_of_all(key: str, node: str) -> str | None:
    return None if key.endswith("free") else node


def test_custom_owner_function(node: Node) -> None:
    cache = node(OWNER=f"{__name__}.last_of_all")
    cache.set_many({"mine": 1, "free": 2})
    assert cache.owner("mine") == cache.node
    assert cache.owner("free") is None


@pytest.mark.parametrize(
    ("options", "message"),
    [
        ({"OWNER": "hom"}, "'hom'"),
        ({"READS": "stael"}, "steal"),
        ({"OWNER_LEASE": 3, "DEADLINE": 2}, "OWNER_LEASE"),
    ],
)
def test_invalid_options_are_rejected(
    location: str, options: dict[str, object], message: str
) -> None:
    with pytest.raises(ImproperlyConfigured, match=message):
        WriteMigrateCache(location, {"OPTIONS": options}).nodes()


def test_concurrent_increments_on_two_nodes_add_up(node: Node) -> None:
    first, second = node(), node()
    first.set("key", 0)

    def add(cache: WriteMigrateCache) -> None:
        for _ in range(50):
            cache.incr("key")

    threads = [threading.Thread(target=add, args=(each,)) for each in (first, second) * 3]
    for thread in threads:
        thread.start()
    for thread in threads:
        thread.join()

    assert newest(first, "key") == newest(second, "key") == 300
