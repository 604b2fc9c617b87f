"""The interface of a store that tracks which processes are members of each hash ring.

Repeating an operation with the same member id is safe.
"""

from typing import Protocol

from coordination.membership.core.types import HeartbeatReply, Member


class MemberStore(Protocol):
    """The interface of a store that tracks which processes are members of each hash ring.

    Every method returns or raises within its deadline. It raises StoreUnavailable if nothing was
    changed, and OutcomeUnknown if the change may have been made.
    """

    alias: str
    deadline_ms: int
    """The timeout of one call."""
    disconnected_at: float
    """The monotonic time at which the connection to the store was last lost.

    The store may have dropped this process's members then, so a heartbeat sent earlier does not
    prove that the process is still a member.
    """

    @property
    def lease_ms(self) -> int:
        """The minimum time for which a member stays in the ring after its last heartbeat.

        The value can change: for ZooKeeper it is the session timeout, which the server sets on each
        connection.
        """

    def heartbeat(
        self, ring: str, me: Member | None, *, known_epoch: int, deadline_ms: int
    ) -> HeartbeatReply:
        """Add the member `me` to the ring or renew its lease, and check for membership changes.

        If `me` is None, only check for changes. `known_epoch` is the version of the member list
        that the caller already has. The reply includes the members only if their version differs.
        """

    def leave(self, ring: str, me: Member, *, deadline_ms: int) -> None:
        """Remove the member `me` from the ring, unless another process now holds the member's
        name.
        """

    def ring_names(self, *, within_s: float) -> tuple[list[str], bool]:
        """Search the store for rings for up to `within_s` seconds, and return `(names, complete)`.

        `names` are the sorted names of the rings that have or recently had members. `complete` is
        False if the search ran out of time.
        """
