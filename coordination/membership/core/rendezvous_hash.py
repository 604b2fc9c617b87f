"""Assigns hash slots to members. Every process that knows the same members gets the same result.

This is rendezvous hashing (Thaler and Ravishankar, 1998) with bounded load. Each member has its own
preference order of the slots, derived from its name, and a slot goes to the member that ranks it
highest. The order does not depend on other members, so a join or leave moves little more than that
member's share. A member above the load limit hands over the slots that it ranks lowest.

Classic rendezvous hashing computes an independent score for each member and slot. Here a preference
order is a permutation of the slots, which halves the variance of the loads. All orders are derived
from one shared permutation, which takes half a millisecond per member and avoids one hash per slot.
"""

import struct
from collections import Counter, deque
from collections.abc import Mapping, Sequence
from functools import cache, lru_cache
from hashlib import blake2b, shake_128
from itertools import chain, cycle, islice
from math import ceil

SLOTS = 16_384
LOAD_MAX = 1.07
"""The most hash slots that a member may own, as a multiple of its fair share.

A lower limit would balance the ring better, but move more slots whenever a member joins or leaves.
"""
ROTATIONS = 3
"""The number of shuffle rounds that produce a member's order of preference for the hash slots.

Each round rotates the slots by an offset hashed from the member's name, and applies one fixed
permutation. With this many rounds, two members get the same order with a probability of 1 in
4,000,000,000,000.
"""


@lru_cache(maxsize=8)
def assign_slots(members: tuple[tuple[str, int], ...]) -> tuple[str, ...]:
    """Return the name of the member that owns each hash slot, or () if there are no members.

    `members` holds (name, weight) pairs, sorted by name.
    """
    if not members:
        return ()
    # A member of weight 3 claims slots like three members.
    claimants = [(name, replica) for name, weight in members for replica in range(weight)]
    # In rounds: every claimant's first choice, then every second choice, and so on.
    claims = chain.from_iterable(
        zip(*(preference_order(*claimant) for claimant in claimants), strict=True)
    )
    claiming = cycle([name for name, _ in claimants])
    owners: dict[int, str] = {}
    while len(owners) < SLOTS:
        # The first claim of a slot wins. A zero-length `deque` is the fastest way to exhaust an
        # iterator.
        deque(map(owners.setdefault, islice(claims, SLOTS), claiming, strict=False), maxlen=0)
    _enforce_load_limit(owners, dict(members))
    return tuple(map(owners.__getitem__, range(SLOTS)))


def _enforce_load_limit(owners: dict[int, str], members: Mapping[str, int]) -> None:
    """Move hash slots from overloaded ring members to members with spare capacity.

    A member is overloaded if it owns more than `LOAD_MAX` times its fair share by weight. It loses
    the slots that were assigned to it last. `owners` is changed in place.
    """
    total_weight = sum(members.values())
    owned = Counter(owners.values())
    spare = {
        name: ceil(SLOTS * LOAD_MAX * weight / total_weight) - owned[name]
        for name, weight in members.items()
    }
    excess = -sum(left for left in spare.values() if left < 0)
    moved: list[int] = []
    for slot, name in reversed(owners.items()):
        if len(moved) == excess:
            break
        if spare[name] < 0:
            spare[name] += 1
            moved.append(slot)
    for slot in moved:
        candidates = (name for name, left in spare.items() if left > 0)
        new_owner = min(candidates, key=lambda name: rank(name, members[name], slot))
        owners[slot] = new_owner
        spare[new_owner] -= 1


@lru_cache(maxsize=256)
def preference_order(name: str, replica: int) -> Sequence[int]:
    """Return all hash slots in a member's order of preference, most preferred first.

    A member of weight N competes for slots with N different orders, and `replica` selects one.
    """
    shuffled, _ = _shared_permutation()
    first, *others = (
        shuffled[rotation:] + shuffled[:rotation] for rotation in _rotations(name, replica)
    )
    for rotated in others:
        first = list(map(rotated.__getitem__, first))
    return first


def rank(name: str, weight: int, slot: int) -> int:
    """Return how strongly the ring member `name` prefers to own a hash slot. Lower is stronger.

    The result is the slot's position in the member's order of preference for all slots.
    """
    return min(_rank(name, replica, slot) for replica in range(weight))


def _rank(name: str, replica: int, slot: int) -> int:
    _, positions = _shared_permutation()
    for rotation in reversed(_rotations(name, replica)):
        slot = (positions[slot] - rotation) % SLOTS
    return slot


@lru_cache(maxsize=4096)
def _rotations(name: str, replica: int) -> tuple[int, ...]:
    digest = blake2b(name.encode(), digest_size=2 * ROTATIONS, salt=replica.to_bytes(8, "little"))
    return tuple(rotation % SLOTS for rotation in struct.unpack(f"<{ROTATIONS}H", digest.digest()))


@cache
def _shared_permutation() -> tuple[list[int], list[int]]:
    """Return a fixed shuffle of all hash slots, and the position of each slot in that shuffle.

    Each ring member's order of preference for the slots is derived from this one shuffle.
    """
    sort_keys = struct.unpack(f"<{SLOTS}Q", shake_128(b"concord ring").digest(8 * SLOTS))
    shuffled = sorted(range(SLOTS), key=sort_keys.__getitem__)
    positions = [0] * SLOTS
    for position, slot in enumerate(shuffled):
        positions[slot] = position
    return shuffled, positions
