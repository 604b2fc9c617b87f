"""The wait queue of one resource: reading it, handing the lock over and removing expired nodes.

Each holder or waiter has an ephemeral node, its *claim*. A claim is *admitted* when it may hold the
lock. That depends only on the modes and order of the claims, which the node names show. An admitted
claim stays admitted, because claims ahead of it can only leave. An admitted waiter can therefore
take the lock at any time without asking other clients. Barriers are the exception: one ZooKeeper
transaction lets all parties pass together.
"""

from collections.abc import Sequence
from dataclasses import dataclass, replace
from functools import cached_property
from typing import Any

from coordination.connections.zookeeper.errors import ZooKeeperRefused
from coordination.connections.zookeeper.requests import (
    Delete,
    GetChildren,
    GetData,
    SetData,
    Step,
    WatchCallback,
)
from coordination.locks.core import grant_rules
from coordination.locks.core.types import ClaimState, LockMode, Resource
from coordination.locks.stores.zookeeper.claim_nodes import (
    HANDOVER_TTL_MS,
    ClaimNode,
    decode_record,
)
from coordination.locks.stores.zookeeper.event_log import LogHeader
from coordination.locks.stores.zookeeper.paths import ClaimName, sorted_claim_names
from coordination.locks.stores.zookeeper.request_sender import ZooKeeperOperation
from coordination.locks.stores.zookeeper.result_nodes import RequestOutcome, create_result
from coordination.locks.stores.zookeeper.shared_state import SharedStoreState

BATCH = 32
PICKUP_MS = 300
"""How long a waiter whose turn has come gets to take the lock by itself.

After that, another caller marks the waiter's node as handed the lock, and the waiter is dropped
unless it confirms within `HANDOVER_TTL_MS`. This keeps a stalled waiter from blocking the queue.
"""


@dataclass(frozen=True)
class ClaimQueue:
    """A snapshot of the node names of one resource's holders and waiters, in order of arrival."""

    resource: Resource
    path: str
    names: Sequence[ClaimName]
    version: int
    """The ZooKeeper data version of the lock's node, the parent of its holders' and waiters' nodes.

    Every request that joins the wait queue increments it.
    """
    is_old: bool
    """Whether the lock's node has used up half of the sequence numbers for its children."""

    @cached_property
    def admitted(self) -> int:
        """How many requests at the head of the queue may hold the lock. Not valid for barriers."""
        return grant_rules.count_grantable(self.names, ())

    @property
    def is_barrier(self) -> bool:
        """Whether this wait queue belongs to a barrier."""
        return bool(self.names) and self.names[0].mode is LockMode.PARTY

    def admits(self, mode: LockMode, limit: int) -> bool:
        """Return whether a new request at the end of the queue could be granted immediately."""
        joined = [*self.names, ClaimName("", mode, limit, "", 0)]
        return mode is not LockMode.PARTY and grant_rules.count_grantable(joined, ()) == len(joined)

    def with_claim(self, claim: ClaimNode) -> ClaimQueue:
        """Return a copy of the queue with the holder or waiter `claim` added at the end."""
        added = sorted_claim_names([claim.path.rpartition("/")[2]])
        return replace(self, names=[*self.names, *added])

    def index(self, id_: str) -> int | None:
        """Return the index of the lock request `id_` in the wait queue, or None if it is absent."""
        return next((at for at, each in enumerate(self.names) if each.id == id_), None)

    def path_of(self, name: ClaimName) -> str:
        """Return the full path of a holder's or waiter's node."""
        return f"{self.path}/{name.node}"


def queue_from_reply(shared: SharedStoreState, resource: Resource, reply: Any) -> ClaimQueue | None:
    """Build a lock's queue of holders and waiters from ZooKeeper's reply to GetChildren.

    Return None if the lock has no ZooKeeper node.
    """
    if isinstance(reply, ZooKeeperRefused):
        if reply.error_code != "NoNode":
            raise reply
        return None
    names, stat = reply
    path, claims = shared.tree.name(resource), sorted_claim_names(names)
    # `cversion` counts creations and deletions in 32 bits, and only the former use a number.
    return ClaimQueue(resource, path, claims, stat.version, is_old=stat.cversion < 0)


def read_queue(
    shared: SharedStoreState,
    op: ZooKeeperOperation,
    resource: Resource,
    *,
    watch: WatchCallback | None = None,
) -> ClaimQueue | None:
    """Read a lock's queue of holders and waiters. Return None if the lock has no ZooKeeper node."""
    (reply,) = op.send(GetChildren(shared.tree.name(resource), watch))
    return queue_from_reply(shared, resource, reply)


def read_claims(
    op: ZooKeeperOperation, queue: ClaimQueue, names: Sequence[ClaimName]
) -> list[ClaimNode]:
    """Read the nodes of these holders and waiters, omitting those that no longer exist."""
    existing: list[ClaimNode] = []
    for at in range(0, len(names), BATCH):
        paths = [queue.path_of(name) for name in names[at : at + BATCH]]
        for path, reply in zip(paths, op.send(*map(GetData, paths)), strict=True):
            if not isinstance(reply, ZooKeeperRefused):
                existing.append(ClaimNode(path, decode_record(reply[0]), reply[1]))
    return existing


def find_claim(
    shared: SharedStoreState, op: ZooKeeperOperation, resource: Resource, id_: str
) -> ClaimNode | None:
    """Read the ZooKeeper node of the lock request `id_`, whichever process created it.

    Return None if the request neither holds nor waits for `resource`.
    """
    queue = read_queue(shared, op, resource)
    index = None if queue is None else queue.index(id_)
    if queue is None or index is None:
        return None
    return next(iter(read_claims(op, queue, [queue.names[index]])), None)


def remove_expired(
    shared: SharedStoreState, op: ZooKeeperOperation, resource: Resource, claim: ClaimNode
) -> None:
    """Delete an expired holder or waiter, unless its node was written after it was read."""
    record = claim.record
    # A waiter may rejoin with the same id, but a request that was granted must not be granted
    # twice.
    store_result = record.state is ClaimState.HELD or record.mode is LockMode.PARTY
    kind = "lock.gave_up" if record.state is ClaimState.WAITING else "lock.expired"
    fields = {"token": claim.token, "owner": record.owner, "state": record.state}
    call = shared.tree.result(record.id)

    def steps(log: LogHeader) -> Sequence[Step]:
        return (
            Delete(claim.path, claim.stat.version),
            *(
                (create_result(call, RequestOutcome.EXPIRED, result_ttl_ms=record.result_ttl_ms),)
                if store_result
                else ()
            ),
            shared.event_log.event(log, kind, resource, record.id, **fields),
        )

    while True:
        try:
            shared.event_log.commit(op, steps)
        except ZooKeeperRefused as conflict:
            if conflict.error_code == "NodeExists":  # the result is already stored
                store_result = False
                continue
            if conflict.error_code not in ("NoNode", "BadVersion"):
                raise
            return
        break
    if store_result:
        shared.expire_result_in(record.id, record.result_ttl_ms)


def hand_over(
    shared: SharedStoreState,
    op: ZooKeeperOperation,
    resource: Resource,
    claims: Sequence[ClaimNode],
) -> None:
    """Offer the lock to these waiters by updating their nodes in one ZooKeeper transaction.

    Each waiter must confirm within `HANDOVER_TTL_MS` that it takes the lock. A barrier's waiters
    get their full TTL instead. Nothing is changed if one of the nodes was written or deleted after
    it was read.
    """

    def handed(claim: ClaimNode) -> bytes:
        record = replace(claim.record, state=ClaimState.HANDED, lasts_ms=lasts_ms)
        if record.mode is LockMode.PARTY:
            record = replace(record, index=claims.index(claim))
        return record.packed()

    # Barrier parties block no one, so they get their full TTL.
    is_party = claims[0].record.mode is LockMode.PARTY
    lasts_ms = claims[0].record.ttl_ms if is_party else HANDOVER_TTL_MS

    try:
        shared.event_log.commit(
            op,
            lambda log: (
                *(SetData(each.path, handed(each), each.stat.version) for each in claims),
                *(
                    shared.event_log.event(
                        log,
                        "lock.handed",
                        resource,
                        each.record.id,
                        mode=each.record.mode,
                        limit=each.record.limit,
                        owner=each.record.owner,
                        lasts_ms=lasts_ms,
                        context=each.record.context,
                        metadata=each.record.metadata,
                    )
                    for each in claims
                ),
            ),
        )
    except ZooKeeperRefused as conflict:
        if conflict.error_code not in ("NoNode", "BadVersion"):
            raise


def hand_over_if_late(shared: SharedStoreState, op: ZooKeeperOperation, resource: Resource) -> bool:
    """Keep stalled waiters from blocking the queue. Return whether to check again later.

    A waiter whose turn has come normally takes the lock by itself. If it has not done so after
    `PICKUP_MS`, hand the lock over to it. The waiter must then confirm within `HANDOVER_TTL_MS`, or
    lose its place in the queue.
    """
    queue = read_queue(shared, op, resource)
    if queue is None:
        return False
    if queue.is_barrier:
        release_barrier(shared, op, queue)
        return False
    check_again = False
    for name in reversed(queue.names[: queue.admitted]):
        claims = read_claims(op, queue, [name])
        if claims and claims[0].record.state is not ClaimState.WAITING:
            break
        # A semaphore waiter does not watch the holders, so it must be notified immediately.
        immediately = name.mode is LockMode.PERMIT
        if immediately or shared.overdue(queue.path_of(name), after_s=PICKUP_MS / 1000):
            hand_over(shared, op, resource, claims)
        else:
            check_again = True
    return check_again


def release_barrier(shared: SharedStoreState, op: ZooKeeperOperation, queue: ClaimQueue) -> bool:
    """Let a barrier's waiters pass if enough have arrived. Return whether anything changed.

    If some waiters or holders have expired, delete their nodes instead and let no waiter pass in
    this call.
    """
    # Use the smallest limit, because the first claim may be expired and have a different one.
    if len(queue.names) < min(each.limit for each in queue.names):
        return False
    claims = read_claims(op, queue, queue.names)
    now_ms = op.now().at_least()
    expired = [claim for claim in claims if claim.until_ms <= now_ms]
    for claim in expired:
        remove_expired(shared, op, queue.resource, claim)
    if expired:
        return True
    waiting = [claim for claim in claims if claim.record.state is ClaimState.WAITING]
    holders = [claim.record for claim in claims if claim.record.state is not ClaimState.WAITING]
    count = grant_rules.count_grantable([claim.record for claim in waiting], holders)
    if count == 0:
        return False
    hand_over(shared, op, queue.resource, waiting[: waiting[0].record.limit])
    return True


def blockers_to_check(queue: ClaimQueue, position: int) -> Sequence[ClaimName]:
    """Return the nodes that the waiter at queue index `position` must check for expiry.

    The first blocked waiter checks every node that may hold the lock. Each later waiter checks only
    the waiter directly ahead. That is enough, because every live waiter makes the same check.
    """
    admitted = queue.admitted
    return queue.names[:admitted] if position <= admitted else [queue.names[position - 1]]


def watch_blocker_ms(
    shared: SharedStoreState,
    op: ZooKeeperOperation,
    queue: ClaimQueue,
    position: int,
    watch: WatchCallback,
) -> int | None:
    """Watch the node just ahead of a waiter, and return the milliseconds until it may expire.

    Use this instead of `blocked_ms()` when only one node blocks the waiter. Return None if that
    node is gone or has expired; the caller must then read the queue again.
    """
    path = queue.path_of(queue.names[position - 1])
    existing, names = op.send(GetData(path), GetChildren(path, watch))
    if isinstance(existing, ZooKeeperRefused) or isinstance(names, ZooKeeperRefused):
        return None
    claim = ClaimNode(path, decode_record(existing[0]), existing[1])
    return check_blocker(shared, op, queue.resource, claim, admitted=position <= queue.admitted)


def blocked_ms(
    shared: SharedStoreState, op: ZooKeeperOperation, queue: ClaimQueue, position: int
) -> int | None:
    """Return the milliseconds until a node that blocks the waiter at `position` may expire.

    Returns None if an expired node was removed, in which case the caller must read the queue again.
    """
    admitted = queue.admitted
    blockers = blockers_to_check(queue, position)
    left: list[int] = []
    removed = False
    for at in range(0, len(blockers), BATCH):
        for claim in read_claims(op, queue, blockers[at : at + BATCH]):
            left_ms = check_blocker(
                shared, op, queue.resource, claim, admitted=position <= admitted
            )
            removed = removed or left_ms is None
            left.append(left_ms or 0)
        any_live = any(left)
        if any_live and blockers[0].mode is not LockMode.PERMIT:
            break  # one live claim is enough to block the waiter
    return None if removed or not left else max(0, min(left))


def check_blocker(
    shared: SharedStoreState,
    op: ZooKeeperOperation,
    resource: Resource,
    claim: ClaimNode,
    *,
    admitted: bool,
) -> int | None:
    """Return the milliseconds until a blocking holder or waiter must be checked again.

    If it has already expired, remove its node and return None.
    """
    now_ms = op.now().at_least()
    if claim.until_ms <= now_ms:
        remove_expired(shared, op, resource, claim)
        return None
    left_ms = claim.until_ms - now_ms
    if admitted and claim.record.state is ClaimState.WAITING:
        if shared.overdue(claim.path, after_s=PICKUP_MS / 1000):
            hand_over(shared, op, resource, [claim])
            return min(left_ms, HANDOVER_TTL_MS)
        return min(left_ms, PICKUP_MS)
    return left_ms
