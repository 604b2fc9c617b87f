"""When a process may treat its local copy as the current value."""

import pytest

from coordination.caches.stores.redis.write_migrate.ownership import NodeOwnership, OwnedKey

KEY = b"key"


@pytest.fixture
def ownership() -> NodeOwnership:
    """A node whose lease lasts until second 10."""
    made = NodeOwnership(max_keys=3)
    made.until = 10
    return made


def change(ownership: NodeOwnership, number: int, *, key: bytes = KEY) -> OwnedKey:
    """Simulate a write after which this node owns the key until second 100."""
    line = ownership.begin_call(key, is_change=True, now=0)
    ownership.end_call(key, line, is_change=True, number=number, until=100)
    return line


def test_owner_knows_the_version_of_its_last_write(ownership: NodeOwnership) -> None:
    assert ownership.current_version(KEY, 1) is None
    first = change(ownership, 5)
    assert ownership.current_version(KEY, 1) == 5
    assert change(ownership, 6) is first
    assert ownership.current_version(KEY, 1) == 6


def test_version_is_unknown_while_a_write_is_in_flight(ownership: NodeOwnership) -> None:
    """Redis may already have the new value, and other processes may have read it."""
    change(ownership, 5)
    first = ownership.begin_call(KEY, is_change=True, now=1)
    second = ownership.begin_call(KEY, is_change=True, now=1)
    assert ownership.current_version(KEY, 1) is None
    ownership.end_call(KEY, second, is_change=True, number=7, until=100)
    assert ownership.current_version(KEY, 1) is None
    ownership.end_call(KEY, first, is_change=True, number=6, until=100)
    assert ownership.current_version(KEY, 1) == 7


def test_version_is_unknown_after_the_lease_expires(ownership: NodeOwnership) -> None:
    line = change(ownership, 5)
    assert ownership.current_version(KEY, 9.9) == 5
    assert ownership.current_version(KEY, 10) is None
    ownership.until = 1000
    assert ownership.current_version(KEY, 99) == 5
    assert ownership.current_version(KEY, 100) is None

    again = ownership.begin_call(KEY, is_change=False, now=100)
    assert again.epoch > line.epoch


def test_no_key_is_owned_after_the_lease_expires(ownership: NodeOwnership) -> None:
    change(ownership, 5)
    assert ownership.owns(KEY, at=9.9)
    assert not ownership.owns(KEY, at=10)
    ownership.until = 1000
    assert not ownership.owns(KEY, at=100)


def test_late_reply_does_not_restore_a_released_key(ownership: NodeOwnership) -> None:
    line = ownership.begin_call(KEY, is_change=True, now=0)
    ownership.drop(KEY, line.epoch)
    ownership.end_call(KEY, line, is_change=True, number=5, until=100)
    assert ownership.current_version(KEY, 1) is None


def test_release_request_for_an_old_epoch_is_ignored(ownership: NodeOwnership) -> None:
    former = change(ownership, 5)
    ownership.drop(KEY, former.epoch)
    change(ownership, 6)
    ownership.drop(KEY, former.epoch)
    assert ownership.current_version(KEY, 1) == 6


def test_write_of_an_unowned_key_leaves_no_state(ownership: NodeOwnership) -> None:
    line = ownership.begin_call(KEY, is_change=True, now=0)
    ownership.end_call(KEY, line, is_change=True, number=5, until=None)
    assert ownership.current_version(KEY, 1) is None
    assert ownership.tracked_keys == {}


def test_number_of_tracked_keys_is_limited(ownership: NodeOwnership) -> None:
    for number in range(10):
        change(ownership, number, key=b"%d" % number)
    assert list(ownership.tracked_keys) == [b"7", b"8", b"9"]


def test_forked_child_owns_no_keys_and_gets_a_new_node_name(ownership: NodeOwnership) -> None:
    change(ownership, 5)
    parent = ownership.node
    ownership.reset_after_fork()
    assert ownership.current_version(KEY, 1) is None
    assert ownership.node != parent
