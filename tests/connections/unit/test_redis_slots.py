"""Mapping keys and commands to the slots and servers of a Redis Cluster."""

import pytest

from coordination.connections.redis.slots import (
    NodeAddress,
    SlotMap,
    leaders_of,
    redirection,
    slot_of,
    slot_of_key,
)

ONE, TWO, THREE = (NodeAddress("10.0.0.1", port) for port in (1, 2, 3))


@pytest.mark.parametrize(("key", "slot"), [("foo", 12182), (b"{foo}.bar", 12182), ("{}foo", 9500)])
def test_slot_matches_cluster_keyslot(key: str | bytes, slot: int) -> None:
    """The expected slots come from `CLUSTER KEYSLOT`."""
    assert slot_of_key(key) == slot


@pytest.mark.parametrize(
    "command",
    [
        ("GET", "foo"),
        ("EVALSHA", "5f1c", 2, "foo", "{foo}:2", "argument"),
        ("XREAD", "COUNT", 1, "STREAMS", "foo", "0"),
        ("PUBLISH", "foo", "message"),
    ],
)
def test_a_command_goes_where_its_first_key_is(command: tuple[object, ...]) -> None:
    assert slot_of(command) == slot_of_key("foo")


@pytest.mark.parametrize(
    "command", [("PING",), ("EVALSHA", "5f1c", 0, "x"), ("SCRIPT", "LOAD", "")]
)
def test_a_command_without_a_key_may_go_anywhere(command: tuple[object, ...]) -> None:
    assert slot_of(command) is None


@pytest.mark.parametrize(
    ("slots", "leaders"),
    [
        ([], []),
        ([None, None], [0, 0]),
        ([None, 7, None, 8, None], [1, 1, 1, 3, 3]),
    ],
)
def test_keyless_command_follows_the_previous_one(
    slots: list[int | None], leaders: list[int]
) -> None:
    assert leaders_of(slots) == leaders


def test_slot_map_is_parsed_from_cluster_slots() -> None:
    reply = [
        [0, 99, [b"10.0.0.1", 1, b"id", []], [b"10.0.0.1", 3, b"id", []]],
        # A server that does not know its own name, and one with a single slot.
        [100, 200, [b"", 2, b"id", []]],
        [300, 300, [None, 2, b"id", []]],
    ]
    found = SlotMap.read(reply, default_host="10.0.0.1")

    assert [found.owners[slot] for slot in (0, 99, 100, 200, 201, 300)] == [
        ONE,
        ONE,
        TWO,
        TWO,
        None,
        TWO,
    ]
    assert (found.primaries, found.replicas) == ((ONE, TWO), (THREE,))


@pytest.mark.parametrize(
    ("message", "address"),
    [
        ("MOVED 3999 10.0.0.1:1", ONE),
        ("ASK 3999 :2", TWO),
        ("MOVED 3999 2001:db8::1:6381", NodeAddress("2001:db8::1", 6381)),
    ],
)
def test_a_redirection_names_a_server(message: str, address: NodeAddress) -> None:
    assert redirection(message, default_host="10.0.0.1") == address
