"""An immutable map: key → slot → member. Threads may share it; a change makes another one."""

from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from itertools import groupby
from types import MappingProxyType
from zlib import crc32

from coordination.exceptions import InvalidArgument, NoMembers
from coordination.kernel.names import validate_name
from coordination.kernel.nearest import unknown_message
from coordination.kernel.reprs import short_repr
from coordination.membership.placing import SLOTS, place, rank

WEIGHT_MAX = 100


def slot_of(key: str | bytes) -> int:
    """The slot of a key, from 0 to 16,383; the same for ever."""
    return crc32(key.encode() if isinstance(key, str) else key) % SLOTS


@dataclass(frozen=True, slots=True, kw_only=True)
class Transfer:
    """Slots that another member owns after a change."""

    source: str | None
    """Who owned them; None: there was nobody."""
    target: str | None
    """Who owns them then; None: nobody is left."""
    slots: tuple[int, ...]


@dataclass(frozen=True, slots=True)
class Ring:
    """Who owns what while the members are these. `Ring.of` makes one."""

    epoch: int
    """Rises with every change of the members."""
    members: Mapping[str, int]
    """Name → weight, by name."""
    slots: tuple[str, ...]
    """The owner of each slot; empty without members."""

    @classmethod
    def of(cls, members: Mapping[str, int], *, epoch: int = 0) -> "Ring":
        """The ring of these members, name → weight: whoever makes it, it is the same.

        A member of weight 2 owns twice as much as one of weight 1.

        Raises:
            InvalidName: a name breaks the rules for names.
            InvalidArgument: a weight is not a whole number from 1 to 100.
        """
        for name, weight in members.items():
            validate_name(name, what="member")
            check_weight(weight, member=name)
        ordered = MappingProxyType({name: members[name] for name in sorted(members)})
        return cls(epoch, ordered, place(tuple(ordered.items())))

    def owner(self, key: str | bytes) -> str:
        """The member that owns the key. Raises NoMembers when there is none."""
        return self.owner_of_slot(slot_of(key))

    def owner_of_slot(self, slot: int) -> str:
        """The member that owns the slot. Raises NoMembers, InvalidArgument."""
        if not self.slots:
            raise NoMembers
        return self.slots[_checked(slot)]

    def preferences(self, slot: int, n: int) -> Sequence[str]:
        """The owner of the slot, then who is to take its place, the next best first: `n` at most.

        Raises NoMembers, InvalidArgument.
        """
        if type(n) is not int or n < 1:
            raise InvalidArgument(f"n must be a whole number from 1, not {short_repr(n, 40)}.")
        owner = self.owner_of_slot(slot)
        others = [name for name in self.members if name != owner]
        others.sort(key=lambda name: rank(name, self.members[name], slot))
        return [owner, *others[: n - 1]]

    def slots_of(self, member: str) -> Sequence[int]:
        """The slots that the member owns. Raises InvalidArgument for an unknown one."""
        self._require(member)
        return [slot for slot, owner in enumerate(self.slots) if owner == member]

    def with_member(self, member: str, *, weight: int = 1) -> "Ring":
        """The next ring, with one member more, or with another weight of one. Raises as `of`."""
        return Ring.of({**self.members, member: weight}, epoch=self.epoch + 1)

    def without_member(self, member: str) -> "Ring":
        """The next ring, without this member. Raises InvalidArgument for an unknown one."""
        self._require(member)
        left = {name: weight for name, weight in self.members.items() if name != member}
        return Ring.of(left, epoch=self.epoch + 1)

    def preview(self, other: "Ring") -> Sequence[Transfer]:
        """What would move from whom to whom if the members were those of the `other` ring."""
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

    def _require(self, member: str) -> None:
        if member not in self.members:
            raise InvalidArgument(unknown_message("member", member, self.members))

    def __repr__(self) -> str:
        return f"<Ring {self.epoch} of {len(self.members)} members>"


def check_weight(weight: object, *, member: str) -> None:
    """Raise InvalidArgument unless it is a weight that a member may have."""
    if type(weight) is not int or not 1 <= weight <= WEIGHT_MAX:
        raise InvalidArgument(
            f"The weight of member {member!r} must be a whole number from 1 to {WEIGHT_MAX}, "
            f"not {short_repr(weight, 40)}."
        )


def _checked(slot: int) -> int:
    if type(slot) is not int or not 0 <= slot < SLOTS:
        raise InvalidArgument(
            f"A slot is a whole number from 0 to {SLOTS - 1}, not {short_repr(slot, 40)}."
        )
    return slot
