"""Value types for locks: requests, store results and the state of a resource."""

from collections.abc import Collection, Mapping
from dataclasses import dataclass, field
from datetime import datetime
from enum import StrEnum
from types import MappingProxyType
from typing import Any, NamedTuple, Protocol

from coordination.exceptions import InvalidArgument
from coordination.locks.core.choices import ClaimState as ClaimState
from coordination.locks.core.choices import LockMode as LockMode
from coordination.locks.core.choices import ResourceKind as ResourceKind

BARRIER_PASS_TTL_MS = 10_000
"""How long a caller that has passed a barrier stays listed as a holder, unless it releases
sooner.
"""
RESULT_TTL_MS = 20_000
"""How long a store keeps a lock request's result if the caller passed no `op_id`.

A retry after a lost reply gets that result. Retries stop long before this time is up.
"""


@dataclass(frozen=True, slots=True)
class Resource:
    """A lock, semaphore, election or barrier, identified by its kind and name."""

    kind: ResourceKind
    name: str
    """The name in the stores, which is a hashed one for a long or unprintable text."""
    text: str | None = field(default=None, compare=False, repr=False)
    """The name that the caller gave, if this process knows it."""

    @property
    def given_name(self) -> str:
        """The name with which a caller gets this resource."""
        return self.name if self.text is None else self.text

    def __str__(self) -> str:
        """Format the resource for error messages."""
        return f"{self.kind} {self.name!r}"


@dataclass(frozen=True, slots=True, kw_only=True)
class LockRequest:
    """One request for a lock. A retry with the same id gets the first result."""

    resource: Resource
    id: str
    mode: LockMode
    limit: int = 1
    """The number of permits of a semaphore, or the number of callers that a barrier waits for."""
    ttl_ms: int
    owner: str
    context: str
    metadata: str
    """The caller's metadata, encoded as JSON."""
    result_ttl_ms: int
    """How long the store remembers the result of this request."""
    grace_ms: int | None = None
    """If set, the grant ends once this process has no connection and has been silent so long."""

    @property
    def name(self) -> str:
        """The name of the resource."""
        return self.resource.name


@dataclass(frozen=True, slots=True, kw_only=True)
class Granted:
    """A lock store's reply that the request now holds the lock.

    Times are microseconds on the store's clock.
    """

    token: int
    since_us: int
    until_us: int
    now_us: int
    revoked_at_us: int | None = None
    """The time after which the lease cannot be renewed, if an operator has revoked the lock."""
    index: int = 0
    """For a barrier, the party's index from 0 within the group that passed together."""
    presence: object = None
    """How the store knows this process, if it has accepted the request's `grace_ms`.

    The process's connection may stay open for as long as this value is referenced.
    """


@dataclass(frozen=True, slots=True, kw_only=True)
class Blocked:
    """A lock store's reply that the request cannot be granted now, because the lock is busy."""

    position: int | None
    """The position in the queue from 1, or None if the request was not queued.

    PostgreSQL always reports 1, because counting would read the whole queue.
    """
    retry_after_ms: int
    """The time until the store must be called again, because the lock may then become free without
    any notification. That is when the first lease expires, or sooner.
    """
    now_us: int = 0
    """The store's current time in microseconds, or 0 if the store does not report it.

    A waiter that is later notified that it has the lock compares this time with the notification's
    timestamp, to estimate when its lease began.
    """


@dataclass(frozen=True, slots=True)
class RequestFinished:
    """The store's reply to an acquire call that reuses the id of a finished request.

    That request was cancelled or its grant has ended, so the store does not grant it again.
    """


AcquireResult = Granted | Blocked | RequestFinished


class WaitersReply(NamedTuple):
    """A store's reply to a heartbeat for one lock: which waiters to wake, and when to call again.

    `retry_after_ms` and `now_us` mean the same as in `Blocked`.
    """

    to_wake: Collection[str]
    """The ids of the requests that no longer wait: they were handed the lock, or are unknown."""
    retry_after_ms: int
    now_us: int = 0


class ReleaseResult(StrEnum):
    """The result of a release."""

    RELEASED = "released"
    LEFT = "left"
    """The request was still waiting, and has left the queue."""
    LOST = "lost"
    """The request neither held the lock nor waited for it."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Claimant:
    """A holder or waiter of a resource."""

    id: str
    mode: LockMode
    limit: int
    state: ClaimState
    owner: str
    token: int | None
    since: datetime
    until: datetime
    """When the lease expires. A waiter is dropped at this time unless a heartbeat extends it."""
    context: str
    metadata: Mapping[str, Any] = field(default_factory=lambda: MappingProxyType({}))
    revoked_at: datetime | None = None
    node: str = ""
    """The name of the service that sent the request, or empty if the store does not report it."""


@dataclass(frozen=True, slots=True, kw_only=True)
class LockInfo:
    """A snapshot of a resource's holders and waiters at the time `at` on the store's clock."""

    resource: Resource
    store: str
    at: datetime
    holders: tuple[Claimant, ...]
    waiters: tuple[Claimant, ...]
    """The waiters in the order in which they will be granted the resource."""

    @property
    def name(self) -> str:
        """The name of the resource."""
        return self.resource.given_name

    @property
    def owner(self) -> str | None:
        """The owner of the first holder, or None if the resource is free."""
        return self.holders[0].owner if self.holders else None

    @property
    def token(self) -> int | None:
        """The highest token among the holders, or None if the resource is free."""
        return max((each.token or 0 for each in self.holders), default=None)

    @property
    def ttl_left(self) -> float:
        """Seconds until the last lease expires, or 0 if the resource is free."""
        last = max((each.until for each in self.holders), default=self.at)
        return max(0.0, (last - self.at).total_seconds())


class AcquiredLease(NamedTuple):
    """A lease that the store has granted, before it is wrapped in a Grant."""

    granted: Granted
    sent_at: float
    """When the lease began, or a little earlier, on this process's monotonic clock.

    The lease is counted from this time, so the holder never overestimates the time it has left.
    """
    confirmation: PendingConfirmation | None = None
    """The call, still awaiting its reply, by which this waiter accepts the lock.

    A store passes a released lock straight to the next waiter, which must confirm that it takes the
    lock. None if no reply to such a call is outstanding.
    """


class LastPoll(NamedTuple):
    """The store's reply to a lock waiter's latest acquire call (poll), and when the call was sent.

    The time is monotonic, and is measured just before the call.
    """

    result: Blocked
    sent_at: float


class PendingConfirmation(Protocol):
    """An in-flight call by which a waiter accepts a lock that the store has offered.

    The store offers a released lock to the next waiter with only a short lease. This call extends
    that lease to its full length. The waiter starts its work without waiting for the reply.
    """

    def read(self, *, timeout_s: float) -> AcquiredLease | None:
        """Wait for the store to extend the offered lock's short lease, and return the new lease.

        Return None if the store's reply did not arrive within `timeout_s`. Call this only once.
        """


def check_party_count(request: LockRequest, *, expected: int | None, store: str) -> None:
    """Raise InvalidArgument if the request's `parties` differs from that of the barrier's waiters.

    `expected` is the number that the first waiter passed, or None if the barrier has no waiters.
    """
    if expected not in (None, request.limit):
        raise InvalidArgument(
            f"{request.resource}: the other callers are waiting for {expected} parties, not "
            f"{request.limit}. All callers must pass the same number.",
            name=request.name,
            store=store,
        )
