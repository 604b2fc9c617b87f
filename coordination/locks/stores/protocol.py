"""The interface (`typing.Protocol`) that every storage backend for locks implements."""

from collections.abc import Mapping, Sequence
from contextlib import AbstractContextManager
from typing import Any, Protocol

from coordination.exceptions import CoordinationError
from coordination.locks.core.types import (
    AcquiredLease,
    AcquireResult,
    Granted,
    LastPoll,
    LockInfo,
    LockRequest,
    ReleaseResult,
    Resource,
    WaitersReply,
)
from coordination.runtime.wakeup import Wakeup


class LockStore(Protocol):
    """The interface that every lock store implements. One instance serves one store alias.

    Each operation is atomic, records its event in the same step, and is safe to retry with the same
    request id. On failure it raises StoreUnavailable (not applied) or OutcomeUnknown within the
    store's deadline. Wait queues follow `core.grant_rules`. When the store passes a released lock
    to a waiter, the waiter must promptly confirm that it takes the lock, or the next waiter gets
    it.

    To avoid overload, a store may set the optional attribute `joins_max`: the maximum number of
    new lock requests that one process sends to it concurrently. Another, `pinning_session`, says
    how a transaction can pin the store's leases; see `commit_guards`.
    """

    alias: str
    deadline_ms: int
    """The deadline of calls that do not pass their own."""

    def acquire(
        self, request: LockRequest, *, waiter_ttl_ms: int, deadline_ms: int | None = None
    ) -> AcquireResult:
        """Acquire the lock if it is available, or else join its wait queue.

        The request stays queued for `waiter_ttl_ms`; with 0, it does not join the queue. A waiter
        calls this again to confirm a lock that the store has handed to it. That call (a poll) also
        restarts the waiter's TTL.
        """

    def release(
        self,
        request: LockRequest,
        *,
        details: Mapping[str, Any] | None = None,
        deadline_ms: int | None = None,
    ) -> ReleaseResult:
        """Release the lock, or remove the request from the wait queue if it is still waiting.

        `details` are added to the event that the store records for this call.
        """

    def renew(
        self, requests: Sequence[LockRequest], *, deadline_ms: int | None = None
    ) -> list[Granted | CoordinationError | None]:
        """Restart several leases in one round trip.

        Each result is the new lease, None if the lease was lost, or the error that the store
        returned for that request.
        """

    def heartbeat(
        self, waiters: Mapping[Resource, Sequence[str]], *, waiter_ttl_ms: int
    ) -> Sequence[WaitersReply | CoordinationError]:
        """Restart the TTL of the waiters, which are given as request ids by resource.

        Also remove expired holders, and hand each resource to the waiters that can have it now.
        Return one reply for each resource, or the error that the store returned for it.
        """

    def force_release(
        self, resource: Resource, *, call: str, result_ttl_ms: int, actor: str, reason: str
    ) -> list[int]:
        """Remove all holders and return their fencing tokens. Later grants get greater tokens.

        A retry with the same `call` id within `result_ttl_ms` gets the first result and does not
        affect the next holder.
        """

    def request_revoke(self, resource: Resource, *, grace_ms: int, actor: str, reason: str) -> int:
        """Ask the holders to release the lock, and return the number of holders.

        After `grace_ms`, their leases can no longer be renewed.
        """

    def info(self, resource: Resource) -> LockInfo:
        """Return the current holders, and the waiters in queue order."""

    def contended(self) -> list[LockInfo]:
        """Return the state of every resource that has waiters."""

    def highest_token(self) -> int:
        """Return an upper bound for all tokens that this store has issued."""

    def raise_tokens(self, above: int) -> None:
        """Make every future token of this store, for any name, greater than `above`."""

    def wakeup(self, request: LockRequest) -> AbstractContextManager[Wakeup]:
        """Return a context manager for the `Wakeup` on which the waiting caller sleeps.

        The `Wakeup` is notified when the lock may have been handed to this request.
        """

    def accept_handover(
        self, request: LockRequest, message: bytes, last_poll: LastPoll, /
    ) -> AcquiredLease | None:
        """Return the lease in `message`, the store's notification that this waiter got the lock.

        Return None if the waiter must call `acquire()` to get the lease.
        """


class PresenceStore(LockStore, Protocol):
    """A lock store that can tell whether a holder's process still has a connection.

    It ends a grant with `grace_ms` early if a caller wants the lock, the process has no connection,
    and `grace_ms` has passed since the grant, its last renewal, and the last `report_alive()`. It
    looks for the connection twice, because a stall of the server may have kept the process out. A
    restart of the server ends every connection, so after it the lease applies until that renewal
    or report.
    """

    def report_alive(
        self, requests: Sequence[LockRequest], *, deadline_ms: int
    ) -> Sequence[object]:
        """Restart the grace period of these grants, in one round trip that changes no lock.

        Return a `Granted.presence` for each, or the error of its server. The report counts only for
        a grant with that presence.
        """
