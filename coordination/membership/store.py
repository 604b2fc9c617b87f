"""What a store of members does. Each verb is safe to repeat, by the id of the member."""

from typing import Protocol

from coordination.membership.types import Heard, Member


class MemberStore(Protocol):
    """Members of rings in one store alias.

    Every verb raises StoreUnavailable (not applied) or OutcomeUnknown within the deadline.
    """

    alias: str
    deadline_ms: int
    """How long a call may take."""
    doubted_at: float
    """When, monotonic, the store last gave reason to doubt whatever it had said before."""

    @property
    def lease_ms(self) -> int:
        """How long after its last beat a member takes part, at least. It may change."""

    def beat(self, ring: str, me: Member | None, *, known: int, deadline_ms: int) -> Heard:
        """Begin the lease of `me` anew, joining if need be, and tell who takes part.

        With None it only looks. `known` is the epoch of which the members are known already.
        """

    def leave(self, ring: str, me: Member, *, deadline_ms: int) -> None:
        """Remove `me`, unless the name is another's by now."""
