"""Data classes that describe the processes in a hash ring, as membership stores return them."""

from collections.abc import Mapping
from dataclasses import dataclass


@dataclass(frozen=True, slots=True, kw_only=True)
class Member:
    """A process that has joined a ring."""

    name: str
    weight: int
    data: Mapping[str, object]
    """The data that the member passed to `join`, such as its address."""
    id: str
    """An id that is new for each process that joins under this name."""


@dataclass(frozen=True, slots=True)
class MemberSnapshot:
    """The members of a ring at one version (`epoch`). The same epoch always means the same
    members.
    """

    epoch: int
    members: tuple[Member, ...]


@dataclass(frozen=True, slots=True, kw_only=True)
class HeartbeatReply:
    """A store's reply to the heartbeat with which a process keeps its membership in a ring."""

    is_member: bool
    """Whether the caller is a member. False if another process holds its name."""
    snapshot: MemberSnapshot | None
    """The ring's current members, or None if they are unchanged since the version (`known_epoch`)
    that the caller already has.
    """
