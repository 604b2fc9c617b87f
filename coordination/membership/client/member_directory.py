"""Keeps `members()[ring.owner(key)]` working when the members change between the two reads."""

import weakref
from collections.abc import Callable, Mapping
from types import MappingProxyType
from typing import NamedTuple

from coordination.membership.core.types import Member
from coordination.membership.ring import Ring


class MemberView(NamedTuple):
    """A ring and its members, which are published in one assignment."""

    ring: Ring
    members: Mapping[str, Member]


class MemberDirectory:
    """Knows the members of every ring that is still referenced. It allows one writer at a time."""

    def __init__(self) -> None:
        self._newest_first: list[tuple[weakref.ref[Ring], Mapping[str, Member]]] = []

    def add(self, ring: Ring, members: Mapping[str, Member]) -> MemberView:
        """Return a view that lists `members`, and whose `[]` also finds those of other rings."""
        in_use = [(ref, earlier) for ref, earlier in self._newest_first if ref() is not None]
        self._newest_first = [(weakref.ref(ring), members), *in_use]
        return MemberView(ring, MappingProxyType(_Members(members, fallback=self._find)))

    def _find(self, name: str) -> Member:
        for ref, members in self._newest_first:
            if name in members and ref() is not None:
                return members[name]
        raise KeyError(name)


class _Members(dict[str, Member]):
    def __init__(self, members: Mapping[str, Member], *, fallback: Callable[[str], Member]) -> None:
        super().__init__(members)
        self._fallback = fallback

    def __missing__(self, name: str) -> Member:
        return self._fallback(name)
