"""The hash ring, which assigns each key to one member of a group. Immutable and thread-safe.

A key hashes to one of a fixed number of slots, and each slot belongs to one member.
"""

from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from itertools import groupby
from types import MappingProxyType
from typing import Any, cast
from zlib import crc32

from coordination.exceptions import InvalidArgument, NoMembers
from coordination.kernel.names import Name, name_text, validate_name
from coordination.kernel.reprs import short_repr
from coordination.kernel.suggestions import unknown_message
from coordination.membership.core.rendezvous_hash import SLOTS, assign_slots, rank

WEIGHT_MAX = 100


def slot_of(key: Name | bytes) -> int:
    """Return a key's hash slot, from 0 to 16,383. The slot is the same in every Concord version.

    An int, a UUID or a path is hashed as its string.
    """
    if isinstance(key, str):
        return crc32(key.encode()) % SLOTS
    text = name_text(key)
    return crc32(cast("bytes", key) if text is None else text.encode()) % SLOTS


@dataclass(frozen=True, slots=True, kw_only=True)
class Transfer:
    """The hash slots, and so the keys, that move between two members when the ring changes."""

    source: str | None
    """The previous owner, or None if the ring was empty."""
    target: str | None
    """The new owner, or None if the ring becomes empty."""
    slots: tuple[int, ...]


@dataclass(frozen=True, slots=True, weakref_slot=True)
class Ring:
    """An immutable hash ring, which assigns every key to one member. Create it with `Ring.of`.

    Each key hashes to one of 16,384 slots, and each slot is owned by one member.
    """

    epoch: int
    """The version of the member list. It increases with every membership change."""
    members: Mapping[str, int]
    """The weight of each member, sorted by name."""
    slots: tuple[str, ...]
    """The owner of each slot. Empty if there are no members."""

    @classmethod
    def of(cls, members: Mapping[Any, int], *, epoch: int = 0) -> Ring:
        """Return the ring for a mapping of names to weights. Every process gets the same result.

        A member of weight 2 owns twice as many slots as one of weight 1.

        Raises:
            InvalidName: a name is not valid.
            InvalidArgument: a weight is not an integer from 1 to 100.
        """
        weights = {validate_name(name, what="member"): weight for name, weight in members.items()}
        for name, weight in weights.items():
            check_weight(weight, member=name)
        ordered = MappingProxyType(dict(sorted(weights.items())))
        return cls(epoch, ordered, assign_slots(tuple(ordered.items())))

    def owner(self, key: Name | bytes) -> str:
        """Return the member that owns the key. Raises NoMembers if the ring is empty."""
        return self.owner_of_slot(slot_of(key))

    def owner_of_slot(self, slot: int) -> str:
        """Return the member that owns the slot. Raises NoMembers or InvalidArgument."""
        if not self.slots:
            raise NoMembers
        return self.slots[_validate_slot(slot)]

    def preferences(self, slot: int, n: int) -> Sequence[str]:
        """Return up to `n` member names for a hash slot, starting with the slot's owner.

        Rendezvous hashing ranks the others. Raises NoMembers or InvalidArgument.
        """
        if type(n) is not int or n < 1:
            raise InvalidArgument(
                f"n must be an integer of at least 1, not {short_repr(n, 40)}. "
                "It is the number of members to return."
            )
        owner = self.owner_of_slot(slot)
        others = [name for name in self.members if name != owner]
        others.sort(key=lambda name: rank(name, self.members[name], slot))
        return [owner, *others[: n - 1]]

    def slots_of(self, member: Name) -> Sequence[int]:
        """Return the slots that the member owns. Raises InvalidArgument for an unknown member."""
        member = self._require(member)
        return [slot for slot, owner in enumerate(self.slots) if owner == member]

    def with_member(self, member: Name, *, weight: int = 1) -> Ring:
        """Return the next epoch's ring, with the member added or reweighted. Raises like `of`."""
        return Ring.of({**self.members, member: weight}, epoch=self.epoch + 1)

    def without_member(self, member: Name) -> Ring:
        """Return the next epoch's ring without the member.

        Raises InvalidArgument for an unknown member.
        """
        member = self._require(member)
        remaining = {name: weight for name, weight in self.members.items() if name != member}
        return Ring.of(remaining, epoch=self.epoch + 1)

    def preview(self, other: Ring) -> Sequence[Transfer]:
        """Return the slot transfers that a change from this ring to `other` would cause."""
        before = self.slots or (None,) * SLOTS
        after = other.slots or (None,) * SLOTS
        moves = [
            (source or "", target or "", slot)
            for slot, (source, target) in enumerate(zip(before, after, strict=True))
            if source != target
        ]
        return [
            Transfer(source=source or None, target=target or None, slots=tuple(m[2] for m in moved))
            for (source, target), moved in groupby(sorted(moves), key=lambda move: move[:2])
        ]

    def _require(self, member: Name) -> str:
        name = name_text(member)
        if name is None or name not in self.members:
            raise InvalidArgument(unknown_message("member", member, self.members))
        return name

    def __repr__(self) -> str:
        return f"<Ring {self.epoch} of {len(self.members)} members>"


def check_weight(weight: object, *, member: str) -> None:
    """Raise InvalidArgument unless the weight is an integer from 1 to `WEIGHT_MAX`."""
    if type(weight) is not int or not 1 <= weight <= WEIGHT_MAX:
        raise InvalidArgument(
            f"The weight of member {member!r} must be an integer from 1 to {WEIGHT_MAX}, not "
            f"{short_repr(weight, 40)}."
        )


def _validate_slot(slot: int) -> int:
    if type(slot) is not int or not 0 <= slot < SLOTS:
        raise InvalidArgument(
            f"A slot must be an integer from 0 to {SLOTS - 1}, not {short_repr(slot, 40)}."
        )
    return slot
