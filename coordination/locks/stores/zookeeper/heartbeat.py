"""Keeps this process's ZooKeeper waiters in their queues, with a few round trips for all of them.

Watches wake a waiter when its turn comes. The heartbeat covers what no watch reports: the expiry of
a lease, and a stalled waiter at the head of the queue.
"""

from collections.abc import Mapping, Sequence
from dataclasses import replace

from coordination.connections.zookeeper.errors import ZooKeeperRefused
from coordination.connections.zookeeper.requests import GetChildren, GetData, Multi, SetData
from coordination.locks.core.types import ClaimState, LockMode, Resource, WaitersReply
from coordination.locks.stores.zookeeper import wait_queue
from coordination.locks.stores.zookeeper.claim_nodes import ClaimNode, decode_record
from coordination.locks.stores.zookeeper.paths import ClaimName
from coordination.locks.stores.zookeeper.shared_state import OwnClaim, SharedStoreState
from coordination.locks.stores.zookeeper.wait_queue import BATCH, ClaimQueue

RESOURCES_MAX = 100
"""The most resources that share round trips and a deadline."""
REFRESH_AFTER_SHARE = 0.25
"""The fraction of a waiter's TTL that must pass before a heartbeat rewrites the waiter's node."""


def send_heartbeat(
    shared: SharedStoreState, waiters: Mapping[Resource, Sequence[str]], *, waiter_ttl_ms: int
) -> list[WaitersReply]:
    """Restart the waiters' TTL, and remove the expired holders and waiters that block them.

    Return one reply for each resource. Raises StoreUnavailable or OutcomeUnknown.
    """
    items = list(waiters.items())
    replies: list[WaitersReply] = []
    for at in range(0, len(items), RESOURCES_MAX):
        batch = dict(items[at : at + RESOURCES_MAX])
        replies += HeartbeatOperation(shared, waiter_ttl_ms=waiter_ttl_ms).run(batch)
    return replies


class HeartbeatOperation:
    """One heartbeat, which keeps this process's waiters queued for a batch of ZooKeeper locks."""

    def __init__(self, shared: SharedStoreState, *, waiter_ttl_ms: int) -> None:
        self._shared = shared
        self._op = shared.start_operation()
        self._ttl_ms = waiter_ttl_ms

    def run(self, waiters: Mapping[Resource, Sequence[str]]) -> list[WaitersReply]:
        """Restart blocked waiters' TTL, and remove the expired nodes that block them.

        Return one reply for each resource, which names the waiters to wake.
        """
        shared = self._shared
        listings = self._op.send(*(GetChildren(shared.tree.name(each)) for each in waiters))
        queues = [
            queue
            for resource, listing in zip(waiters, listings, strict=True)
            if (queue := wait_queue.queue_from_reply(shared, resource, listing)) and queue.names
        ]
        blocked = {
            own_claim.claim.record.id: own_claim
            for queue in queues
            for own_claim in self._still_blocked(queue, set(waiters[queue.resource]))
        }
        self._refresh(list(blocked.values()))
        left_ms = self._check_blockers(queues)
        return [
            WaitersReply(
                to_wake={id_ for id_ in ids if id_ not in blocked or blocked[id_].stale},
                retry_after_ms=left_ms.get(resource, self._ttl_ms),
            )
            for resource, ids in waiters.items()
        ]

    def _still_blocked(self, queue: ClaimQueue, ids: set[str]) -> list[OwnClaim]:
        """Return the cached nodes of the lock requests in `ids` that must keep waiting."""
        behind = queue.names if queue.is_barrier else queue.names[queue.admitted :]
        cached = (self._shared.own_claim(name.id) for name in behind if name.id in ids)
        return [each for each in cached if each is not None and not each.stale]

    def _refresh(self, blocked: Sequence[OwnClaim]) -> None:
        """Restart the TTL of the blocked lock waiters by rewriting their ZooKeeper nodes.

        A waiter whose TTL was restarted recently is skipped. If ZooKeeper rejects a write, the
        cached node is marked stale so that it is read again.
        """
        now_ms = self._op.now().at_most()
        # A waiter's own thread may replace its cached claim at any time, so read that only once.
        due = [
            (own_claim, claim)
            for own_claim in blocked
            if (claim := own_claim.claim).record.state is ClaimState.WAITING
            and claim.until_ms - now_ms <= self._ttl_ms * (1 - REFRESH_AFTER_SHARE)
        ]
        for at in range(0, len(due), BATCH * BATCH):
            self._rewrite(due[at : at + BATCH * BATCH])

    def _rewrite(self, due: Sequence[tuple[OwnClaim, ClaimNode]]) -> None:
        records = [replace(claim.record, lasts_ms=self._ttl_ms) for _, claim in due]
        writes = [
            SetData(claim.path, record.packed(), claim.stat.version)
            for (_, claim), record in zip(due, records, strict=True)
        ]
        watching = [own_claim for own_claim, _ in due if own_claim.watched]
        for own_claim in watching:
            own_claim.expects_own_event = True
        replies = self._op.send(
            *(Multi(writes[at : at + BATCH]) for at in range(0, len(writes), BATCH))
        )
        for index, (own_claim, claim) in enumerate(due):
            stats = replies[index // BATCH]
            if isinstance(stats, ZooKeeperRefused):
                own_claim.mark_stale()
            else:
                written = ClaimNode(claim.path, records[index], stats[index % BATCH])
                self._shared.replace_claim(own_claim, claim, written)
        self._watch_again([each for each in watching if not each.stale])

    def _watch_again(self, watching: Sequence[OwnClaim]) -> None:
        """Set the waiters' watches on their own nodes again.

        A ZooKeeper watch fires only once, and the heartbeat's write to each node has fired it.
        """
        for own_claim in watching:
            own_claim.watched = True
        replies = self._op.send(
            *(GetData(each.claim.path, each.on_watch_event) for each in watching)
        )
        for own_claim, reply in zip(watching, replies, strict=True):
            if isinstance(reply, ZooKeeperRefused) or reply[1] != own_claim.claim.stat:
                own_claim.mark_stale()

    def _check_blockers(self, queues: Sequence[ClaimQueue]) -> dict[Resource, int]:
        """Remove expired nodes from the head of each wait queue.

        Also let a barrier's waiters pass if all parties have arrived. Return the milliseconds until
        each resource must be checked again.
        """
        shared, op = self._shared, self._op
        for queue in queues:
            if queue.is_barrier:
                wait_queue.release_barrier(shared, op, queue)
        blockers = [(queue, name) for queue in queues for name in _head(queue)]
        replies = op.send(*(GetData(queue.path_of(name)) for queue, name in blockers))
        soonest_ms: dict[Resource, int] = {}
        for (queue, name), reply in zip(blockers, replies, strict=True):
            left_ms = None
            if not isinstance(reply, ZooKeeperRefused):
                claim = ClaimNode(queue.path_of(name), decode_record(reply[0]), reply[1])
                admitted = name.number <= queue.names[queue.admitted - 1].number
                left_ms = wait_queue.check_blocker(
                    shared, op, queue.resource, claim, admitted=admitted
                )
            earlier_ms = soonest_ms.get(queue.resource, self._ttl_ms)
            soonest_ms[queue.resource] = min(earlier_ms, left_ms or 0)
        return soonest_ms


def _head(queue: ClaimQueue) -> Sequence[ClaimName]:
    """Return the nodes whose expiry could unblock a waiter: the holders and the first waiter.

    An expired waiter further back blocks no one until it is first.
    """
    if queue.is_barrier:
        return ()
    holders = queue.names[: queue.admitted]
    if holders[0].mode is LockMode.SHARED:
        holders = holders[:BATCH]  # one live reader is enough to block a writer
    has_successor = len(queue.names) > queue.admitted + 1
    return [*holders, queue.names[queue.admitted]] if has_successor else holders
