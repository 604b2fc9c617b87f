"""Reads the holders and waiters of ZooKeeper locks without changing them."""

from collections.abc import Iterable, Sequence

from coordination.connections.zookeeper.errors import ZooKeeperRefused
from coordination.connections.zookeeper.paths import unquote_node_name
from coordination.connections.zookeeper.requests import GetChildren, Sync
from coordination.kernel.timestamps import from_us
from coordination.locks.core.types import (
    Claimant,
    ClaimState,
    LockInfo,
    LockMode,
    Resource,
    ResourceKind,
)
from coordination.locks.stores.zookeeper import wait_queue
from coordination.locks.stores.zookeeper.request_sender import ZooKeeperOperation
from coordination.locks.stores.zookeeper.shared_state import SharedStoreState
from coordination.locks.stores.zookeeper.wait_queue import ClaimQueue

CLAIMS_MAX = 1_000
BATCH = 100


def info(
    shared: SharedStoreState,
    op: ZooKeeperOperation,
    resource: Resource,
    *,
    include_expired: bool = False,
) -> LockInfo:
    """Return the holders and waiters of a resource. With `include_expired`, list expired ones
    too.
    """
    op.now()
    _, reply = op.send(Sync(shared.tree.top), GetChildren(shared.tree.name(resource)))
    return _lock_info(
        shared,
        op,
        resource,
        wait_queue.queue_from_reply(shared, resource, reply),
        include_expired=include_expired,
    )


def live_resources(shared: SharedStoreState, op: ZooKeeperOperation) -> list[Resource]:
    """Return every resource that has a holder or a waiter."""
    op.send(Sync(shared.tree.top))
    return [queue.resource for queue in _all_queues(shared, op) if queue.names]


def contended(shared: SharedStoreState, op: ZooKeeperOperation) -> list[LockInfo]:
    """Return the state of every resource that has waiters."""
    op.send(Sync(shared.tree.top))
    infos: list[LockInfo] = []
    for queue in _all_queues(shared, op):
        waits = len(queue.names) > queue.admitted
        if waits and (lock_info := _lock_info(shared, op, queue.resource, queue)).waiters:
            infos.append(lock_info)
    return infos


def _all_queues(shared: SharedStoreState, op: ZooKeeperOperation) -> Iterable[ClaimQueue]:
    for kind in ResourceKind:
        (reply,) = op.send(GetChildren(shared.tree.kind(kind)))
        if isinstance(reply, ZooKeeperRefused):
            continue
        resources = [Resource(kind, unquote_node_name(node)) for node in reply[0]]
        yield from read_queues(shared, op, resources)


def read_queues(
    shared: SharedStoreState, op: ZooKeeperOperation, resources: Sequence[Resource]
) -> Iterable[ClaimQueue]:
    """Yield the queue of each resource that has a node."""
    for at in range(0, len(resources), BATCH):
        batch = resources[at : at + BATCH]
        replies = op.send(*(GetChildren(shared.tree.name(each)) for each in batch))
        for resource, names in zip(batch, replies, strict=True):
            queue = wait_queue.queue_from_reply(shared, resource, names)
            if queue is not None:
                yield queue


def _lock_info(
    shared: SharedStoreState,
    op: ZooKeeperOperation,
    resource: Resource,
    queue: ClaimQueue | None,
    *,
    include_expired: bool = False,
) -> LockInfo:
    names = [] if queue is None else queue.names[:CLAIMS_MAX]
    claims = [] if queue is None else wait_queue.read_claims(op, queue, names)
    now_ms = op.now().at_least()
    listed = [claim for claim in claims if include_expired or claim.until_ms > now_ms]
    holders: list[Claimant] = []
    waiters: list[Claimant] = []
    admitted_nodes = {name.node for name in names[: 0 if queue is None else queue.admitted]}
    for claim in listed:
        state = claim.record.state
        node = claim.path.rpartition("/")[2]
        # A waiter whose turn has come is reported as handed the lock, even before its node says so.
        if (
            state is ClaimState.WAITING
            and node in admitted_nodes
            and claim.record.mode is not LockMode.PARTY
        ):
            state = ClaimState.HANDED
        (waiters if state is ClaimState.WAITING else holders).append(claim.to_claimant(state))
    return LockInfo(
        resource=resource,
        store=shared.store.alias,
        at=from_us(now_ms * 1000),
        holders=tuple(sorted(holders, key=lambda each: each.token or 0)),
        waiters=tuple(waiters),
    )
