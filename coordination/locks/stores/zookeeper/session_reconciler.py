"""Records events for holders and waiters that disappeared when their ZooKeeper session ended.

ZooKeeper deletes the ephemeral nodes of an expired session without writing to the event log. The
reconciler finds the requests that still hold or wait according to the log, but have no node.
"""

from collections.abc import Sequence

from coordination.connections.zookeeper.errors import ZooKeeperRefused
from coordination.connections.zookeeper.requests import GetChildren
from coordination.locks.core.events import SESSION_ENDED
from coordination.locks.core.types import RESULT_TTL_MS, Resource
from coordination.locks.stores.zookeeper import wait_queue
from coordination.locks.stores.zookeeper.event_nodes import LockLogEvent, try_decode_event
from coordination.locks.stores.zookeeper.request_sender import ZooKeeperOperation
from coordination.locks.stores.zookeeper.result_nodes import RequestOutcome, create_result
from coordination.locks.stores.zookeeper.shared_state import SharedStoreState

START_EVENTS = frozenset({"lock.granted", "lock.waiting", "lock.handed"})
EVENTS_PER_READ = 200
BATCH = 100
END_EVENTS = frozenset({"lock.released", "lock.expired", "lock.gave_up", "lock.forced"})


class SessionReconciler:
    """Finds the lock holders and waiters that vanished when their ZooKeeper session ended.

    The event log still shows them as active, so this class records the missing events.
    """

    def __init__(self, shared: SharedStoreState) -> None:
        self._shared = shared
        self._position = -1
        self._open: dict[tuple[Resource, str], LockLogEvent] = {}

    def reconcile(self) -> int:
        """Record an event for each holder or waiter whose node has disappeared. Return how many.

        Raises StoreUnavailable or OutcomeUnknown. The next call then resumes reading the event log
        where this one stopped.
        """
        if self._shared.event_log.last(self._shared.start_operation()) < self._position:
            self._position = -1  # a different ensemble, or one that lost its data
            self._open.clear()
        self._catch_up()
        open_events, recorded = list(self._open.values()), 0
        for at in range(0, len(open_events), BATCH):
            gone = self._without_node(self._shared.start_operation(), open_events[at : at + BATCH])
            if gone:
                self._catch_up()  # Some may have been released in the meantime.
            op = self._shared.start_operation()
            for event in gone:
                if self._open.get((event.resource, event.id)) is event:
                    ended = (event.resource, event.id, event.token, event.fields["owner"])
                    recorded += record_session_end(self._shared, op, *ended)
        return recorded

    def _catch_up(self) -> None:
        # Under steady traffic, no read is ever empty.
        while self._read_batch() == EVENTS_PER_READ:
            pass

    def _without_node(
        self, op: ZooKeeperOperation, open_events: Sequence[LockLogEvent]
    ) -> list[LockLogEvent]:
        """Return those of `open_events` whose holder or waiter no longer has a node in ZooKeeper.

        `open_events` has one event for each lock holder or waiter that the log shows as active.
        """
        tree = self._shared.tree
        replies = op.send(*(GetChildren(tree.name(event.resource)) for event in open_events))
        queues = [
            wait_queue.queue_from_reply(self._shared, event.resource, reply)
            for event, reply in zip(open_events, replies, strict=True)
        ]
        return [
            event
            for event, queue in zip(open_events, queues, strict=True)
            if queue is None or queue.index(event.id) is None
        ]

    def _read_batch(self) -> int:
        """Update `_open`, the active lock holders and waiters, from the log's next events.

        Return the number of events.
        """
        op = self._shared.start_operation()
        entries = self._shared.event_log.entries(op, after=self._position, limit=EVENTS_PER_READ)
        for position, data, stat in entries:
            self._position = position
            event = try_decode_event(position, data, stat)
            if event is None:
                continue
            if event.kind in START_EVENTS:
                self._open[event.resource, event.id] = event
            elif event.kind in END_EVENTS:
                self._open.pop((event.resource, event.id), None)
        return len(entries)


def record_session_end(
    shared: SharedStoreState,
    op: ZooKeeperOperation,
    resource: Resource,
    id_: str,
    token: int | None,
    owner: str,
) -> bool:
    """Record an event for a holder or waiter that was removed when its ZooKeeper session ended.

    Return False if the event is skipped as a duplicate, and True otherwise.

    For a holder (`token` is not None), the same transaction creates the node that marks the request
    as finished. If that node already exists, the request's end was recorded before. A waiter gets
    no such node, because it may rejoin the queue with the same request id.
    """
    granted = token is not None
    call = create_result(
        shared.tree.result(id_), RequestOutcome.EXPIRED, result_ttl_ms=RESULT_TTL_MS
    )
    kind = "lock.expired" if granted else "lock.gave_up"
    fields = {"token": token, "owner": owner, "reason": SESSION_ENDED}
    try:
        shared.event_log.commit(
            op,
            lambda log: (
                *((call,) if granted else ()),
                shared.event_log.event(log, kind, resource, id_, **fields),
            ),
        )
    except ZooKeeperRefused as conflict:
        if conflict.error_code != "NodeExists":
            raise
        return False
    if granted:
        shared.expire_result_in(id_, RESULT_TTL_MS)
    return True
