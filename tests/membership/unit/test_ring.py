"""Every process computes the same owners, and a change moves few slots."""

import random
import subprocess
import sys
from collections import Counter
from typing import Any
from zlib import crc32

import pytest

from coordination.exceptions import InvalidArgument, InvalidName, NoMembers
from coordination.membership.core.rendezvous_hash import LOAD_MAX, SLOTS
from coordination.membership.ring import Ring, slot_of

SIZES = (3, 5, 10, 24, 49)


def some(count: int) -> dict[str, int]:
    return {f"cache-{number}": 1 for number in range(count)}


def moved(before: Ring, after: Ring) -> int:
    return sum(len(transfer.slots) for transfer in before.preview(after))


@pytest.mark.parametrize("count", SIZES)
def test_join_or_leave_moves_at_most_110_percent_of_a_share(count: int) -> None:
    ring = Ring.of(some(count))
    ideal = SLOTS / (count + 1)

    for newcomer in ("new", "worker@host-7:4711", "z"):
        grown = ring.with_member(newcomer)

        assert moved(ring, grown) <= 1.1 * ideal
        assert moved(grown, grown.without_member(newcomer)) <= 1.1 * ideal


def test_removing_any_member_moves_few_slots() -> None:
    ring = Ring.of(some(12))

    assert all(
        moved(ring, ring.without_member(member)) <= 1.1 * SLOTS / 12 for member in ring.members
    )


@pytest.mark.parametrize("count", SIZES)
def test_no_member_exceeds_the_load_limit(count: int) -> None:
    owned = Counter(Ring.of(some(count)).slots)

    assert len(owned) == count
    assert max(owned.values()) <= LOAD_MAX * SLOTS / count + 1


def test_share_is_proportional_to_weight() -> None:
    owned = Counter(Ring.of({"big": 4, "middle": 2, "small": 2}).slots)

    assert owned["big"] == pytest.approx(SLOTS / 2, rel=0.06)
    assert owned["middle"] == pytest.approx(SLOTS / 4, rel=0.06)


def test_higher_weight_moves_slots_only_to_that_member() -> None:
    ring = Ring.of(some(5))

    transfers = ring.preview(ring.with_member("cache-2", weight=2))

    assert {transfer.target for transfer in transfers} == {"cache-2"}


@pytest.mark.cases(quick=0)
def test_the_same_members_give_the_same_ring_whatever_the_order_of_joins() -> None:
    names = list(some(9))
    whole = Ring.of(some(9))

    for seed in range(3):
        random.Random(seed).shuffle(names)
        ring = Ring.of({"passing": 3})
        for name in names:
            ring = ring.with_member(name)

        assert ring.without_member("passing").slots == whole.slots


def test_another_process_computes_the_same_ring() -> None:
    program = (
        "from coordination.membership.ring import Ring;"
        "print(*Ring.of({'b': 1, 'a': 2, 'c': 1}).slots)"
    )

    told = subprocess.run(
        [sys.executable, "-c", program], capture_output=True, check=True, text=True
    ).stdout

    assert tuple(told.split()) == Ring.of({"a": 2, "b": 1, "c": 1}).slots


def test_slot_assignment_is_stable_across_releases() -> None:
    """Releases that run side by side must find the same owners."""
    slots = Ring.of({f"cache-{number}": 1 + number % 3 for number in range(30)}).slots

    assert crc32(" ".join(slots).encode()) == 4_056_044_280


def test_slot_of_a_key_is_stable_across_releases() -> None:
    """Otherwise data stored by slot would be lost."""
    assert [slot_of("order:42"), slot_of(b"order:42"), slot_of("ключ")] == [13099, 13099, 5658]


def test_key_belongs_to_the_owner_of_its_slot() -> None:
    ring = Ring.of(some(4))

    owner = ring.owner("order:42")

    assert owner == ring.owner_of_slot(slot_of("order:42"))
    assert slot_of("order:42") in ring.slots_of(owner)
    assert sum(len(ring.slots_of(member)) for member in ring.members) == SLOTS


def test_second_preference_takes_over_when_the_owner_leaves() -> None:
    ring = Ring.of(some(6))
    slots = range(0, SLOTS, 64)

    heirs = [ring.preferences(slot, 2) for slot in slots]

    assert [owner for owner, _ in heirs] == [ring.owner_of_slot(slot) for slot in slots]
    for slot, (owner, heir) in zip(slots[:40], heirs, strict=False):
        assert ring.without_member(owner).owner_of_slot(slot) == heir


def test_the_preferences_name_each_member_once() -> None:
    ring = Ring.of({"a": 3, "b": 1, "c": 1})

    assert sorted(ring.preferences(7, 10)) == ["a", "b", "c"]
    assert ring.preferences(7, 2) == ring.preferences(7, 10)[:2]


def test_preview_lists_every_slot_transfer() -> None:
    ring, grown = Ring.of(some(3)), Ring.of(some(4))

    transfers = ring.preview(grown)

    after = list(ring.slots)
    for transfer in transfers:
        for slot in transfer.slots:
            assert after[slot] == transfer.source
            after[slot] = transfer.target or ""
    assert tuple(after) == grown.slots
    assert len(transfers) == 3
    assert ring.preview(ring) == []


def test_preview_from_and_to_an_empty_ring() -> None:
    empty, alone = Ring.of({}), Ring.of({"a": 1})

    (taken,), (left,) = empty.preview(alone), alone.preview(empty)

    assert (taken.source, taken.target, len(taken.slots)) == (None, "a", SLOTS)
    assert (left.source, left.target, len(left.slots)) == ("a", None, SLOTS)


def test_ring_is_immutable_and_a_derived_ring_has_a_higher_epoch() -> None:
    ring = Ring.of({"a": 1}, epoch=4)

    grown = ring.with_member("b")

    assert (ring.epoch, grown.epoch, grown.without_member("a").epoch) == (4, 5, 6)
    assert set(ring.slots) == {"a"}
    with pytest.raises(TypeError):
        ring.members["b"] = 1  # type: ignore[index]


def test_empty_ring_raises_no_members() -> None:
    empty = Ring.of({})

    for ask in (lambda: empty.owner("x"), lambda: empty.preferences(0, 1)):
        with pytest.raises(NoMembers, match="no members"):
            ask()


@pytest.mark.parametrize("weight", [0, -1, 1.5, True, 101, None])
def test_invalid_weight_is_rejected(weight: Any) -> None:
    with pytest.raises(InvalidArgument, match="from 1 to 100"):
        Ring.of({"a": weight})


@pytest.mark.parametrize("name", ["", " a", "{tag}", 7.0])
def test_invalid_member_name_is_rejected(name: Any) -> None:
    with pytest.raises(InvalidName):
        Ring.of({}).with_member(name)


def test_unknown_member_is_rejected_with_a_suggestion() -> None:
    ring = Ring.of({"cache-1": 1})

    for ask in (ring.slots_of, ring.without_member):
        with pytest.raises(InvalidArgument, match="Did you mean 'cache-1'"):
            ask("cahce-1")


@pytest.mark.parametrize("slot", [-1, SLOTS, 1.0, None])
def test_invalid_slot_is_rejected(slot: Any) -> None:
    with pytest.raises(InvalidArgument, match="from 0 to 16383"):
        Ring.of({"a": 1}).owner_of_slot(slot)


def test_int_members_and_keys_are_the_same_as_their_text():
    ring = Ring.of({7: 1, "node b": 1})

    assert list(ring.members) == ["7", "node b"]
    assert [ring.owner(key) for key in range(20)] == [ring.owner(str(key)) for key in range(20)]
    assert list(ring.without_member(7).members) == ["node b"]
