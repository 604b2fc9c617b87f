"""The state that all operations of one ZooKeeper store share.

It includes a cache of this process's claims: the ephemeral nodes of its holders and waiters.
"""

import random
from collections.abc import Callable, Sequence
from dataclasses import dataclass

from coordination import runtime
from coordination.connections import per_test_namespace
from coordination.connections.zookeeper.errors import ZooKeeperRefused
from coordination.connections.zookeeper.requests import (
    Delete,
    GetChildren,
    GetData,
    Multi,
    WatchEvent,
)
from coordination.connections.zookeeper.store import ZooKeeperStore
from coordination.locks.core.types import Resource
from coordination.locks.stores.zookeeper.background_jobs import BackgroundJobs
from coordination.locks.stores.zookeeper.claim_nodes import ClaimNode
from coordination.locks.stores.zookeeper.event_log import BATCH, LockEventLog
from coordination.locks.stores.zookeeper.leader_clock import LeaderClock
from coordination.locks.stores.zookeeper.paths import LockPaths
from coordination.locks.stores.zookeeper.predecessor_watch import PredecessorWatch
from coordination.locks.stores.zookeeper.request_sender import ZooKeeperOperation
from coordination.locks.stores.zookeeper.result_nodes import parse_result
from coordination.runtime import clock
from coordination.runtime.wakeup import WakeupRegistry

RESULT_SAMPLE_SIZE = 32
"""How many ZooKeeper nodes with saved request results are checked for expiry at a time.

A cleanup runs each time a segment of the lock event log is full.
"""
RESULT_SAMPLES_MAX = 16
"""The most samples that a cleanup checks under one deadline."""
EXPIRED_SHARE_MAX = 0.25
"""A cleanup ends with the first sample in which less than this fraction has expired."""
BUSY_S = 2.0
"""After a lock was found busy, how long acquires read its queue first instead of assuming that the
lock is free.
"""


@dataclass(slots=True)
class OwnClaim:
    """A cached copy of the ZooKeeper node with which this process holds or waits for a lock.

    The copy shows the node as it was last written or read.
    """

    resource: Resource
    claim: ClaimNode
    wakeups: WakeupRegistry
    ends_at: float = 0.0
    """When the lease or queue position expires, on the monotonic clock."""
    seen_at: float = 0.0
    """When the node was last known to exist, on the monotonic clock."""
    is_gone: bool = False
    reported: bool = False
    """Whether the caller that requested the lock has been told that it holds the lock."""

    stale: bool = False
    """Whether this cached copy is out of date: a write was rejected because another process had
    changed the node.
    """
    watched: bool = False
    """Whether a ZooKeeper watch is set on this waiter's own node, to notice when the lock is handed
    to the waiter.
    """
    expects_own_event: bool = False
    """Whether the next ZooKeeper watch event for this node comes from this process's own write."""
    predecessor: PredecessorWatch | None = None
    """The watch on the claim ahead, if the waiter's latest call set one."""

    def mark_stale(self) -> None:
        """Note that the node has changed, so that the next poll reads it again."""
        self.stale, self.expects_own_event = True, False

    def on_watch_event(self, event: WatchEvent) -> None:
        """Wake the waiter when a ZooKeeper watch fires, unless the waiter's own write fired it."""
        if event.path == self.claim.path:
            self.watched = False
        if self.expects_own_event and event.path in (self.claim.path, None):
            self.expects_own_event = False
            if event.path is not None:
                return
        self.wakeups.notify(self.claim.record.id)


class SharedStoreState:
    """The state that all lock operations on one ZooKeeper store share. It is thread-safe.

    It consists of the connection, the event log, the clock and cached copies of ZooKeeper nodes.
    """

    def __init__(self, store: ZooKeeperStore, *, node: str) -> None:
        self.store = store
        self.tree = LockPaths(store.root)
        self.clock = LeaderClock()
        self.wakeups = WakeupRegistry()
        self.jobs = BackgroundJobs()
        self.event_log = LockEventLog(self.tree, node=node, on_full=self._close_segment)
        self.reset()

    def reset(self) -> None:
        """Clear all state that belongs to the ZooKeeper session, for example after a fork."""
        # Reentrant, because the garbage collector can release a grant at any point.
        self._mutex = runtime.reentrant_mutex()
        self._own_claims: dict[str, OwnClaim] = {}
        self._in_doubt: set[str] = set()
        self._busy: dict[Resource, float] = {}
        self._result_expiries: list[tuple[float, str]] = []
        self._overdue: dict[str, float] = {}
        self.jobs.reset()
        self.clock.invalidate()
        self.event_log.invalidate()

    def session_ended(self) -> list[OwnClaim]:
        """Clear the cached state of an ended ZooKeeper session, and return its holders and waiters.

        The cache cannot be reused, because a reconnect may reach another ZooKeeper cluster.
        """
        self.jobs.clear()
        with self._mutex:
            claims = list(self._own_claims.values())
            for each in (
                self._own_claims,
                self._in_doubt,
                self._busy,
                self._result_expiries,
                self._overdue,
            ):
                each.clear()
        self.clock.invalidate()
        self.event_log.invalidate()
        return claims

    def start_operation(self, deadline_ms: int | None = None) -> ZooKeeperOperation:
        """Return a new `ZooKeeperOperation`, which sends one operation's requests under one
        deadline.
        """
        return ZooKeeperOperation(self.store, self.tree, self.clock, deadline_ms=deadline_ms)

    def run_in_background(
        self,
        key: object,
        job: Callable[[ZooKeeperOperation], float | None],
        *,
        delay_s: float = 0.0,
    ) -> None:
        """Run a job in the background, retrying until it succeeds or the session ends."""
        test = per_test_namespace.current

        def do() -> float | None:
            # A test's cleanup opens a new session, whose requests are outside the test's namespace.
            if not self.store.opened or (test is not None and test.has_ended):
                return None
            return job(ZooKeeperOperation(self.store, self.tree, self.clock, opens=False))

        self.jobs.schedule(key, do, delay_s=delay_s)

    # Claims of this process

    def own_claim(self, id_: str) -> OwnClaim | None:
        """Return the cached ZooKeeper node of this process's lock request `id_`, or None."""
        return self._own_claims.get(id_)

    def cache_claim(self, resource: Resource, claim: ClaimNode) -> OwnClaim:
        """Cache the ZooKeeper node of this process's lock request, as just written or read."""
        own_claim = self._own_claims.get(claim.record.id)
        if own_claim is None or own_claim.claim.path != claim.path:
            own_claim = OwnClaim(resource, claim, self.wakeups)
        with self._mutex:
            own_claim.claim, own_claim.stale = claim, False
            own_claim.seen_at = clock.monotonic()
            own_claim.ends_at = own_claim.seen_at + claim.record.lasts_ms / 1000
            self._own_claims[claim.record.id] = own_claim
        return own_claim

    def replace_claim(self, own_claim: OwnClaim, old: ClaimNode, new: ClaimNode) -> None:
        """Replace a waiter's cached node `old` with `new`, which a heartbeat has just written.

        Does nothing if the waiter's own thread has updated the cache in the meantime.
        """
        with self._mutex:
            if own_claim.claim == old:
                own_claim.claim = new
                own_claim.ends_at = clock.monotonic() + new.record.lasts_ms / 1000

    def drop_claim(self, id_: str) -> None:
        """Remove the ZooKeeper node of the lock request `id_` from this process's cache."""
        with self._mutex:
            self._own_claims.pop(id_, None)
            self._in_doubt.discard(id_)

    def mark_in_doubt(self, id_: str) -> None:
        """Remember that a call for the request `id_` failed with an unknown effect.

        The call may have created a holder or waiter node in ZooKeeper that this process has not
        cached.
        """
        with self._mutex:
            if len(self._in_doubt) > 10_000:
                self._in_doubt.clear()
            self._in_doubt.add(id_)

    def may_have_orphaned_claim(self, id_: str) -> bool:
        """Return whether the request may have left a node in ZooKeeper that needs cleanup.

        That is the case if the node exists, or may exist, but the caller never received a grant.
        """
        own_claim = self._own_claims.get(id_)
        return id_ in self._in_doubt if own_claim is None else not own_claim.reported

    def expired_claims(self) -> list[OwnClaim]:
        """Return this process's cached holders and waiters that expired more than a second ago."""
        late = clock.monotonic() - 1.0
        with self._mutex:
            return [
                own_claim
                for own_claim in list(self._own_claims.values())
                if own_claim.ends_at < late
            ]

    def holders_seen_before(self, at: float) -> list[OwnClaim]:
        """Return this process's holders whose node was last seen before `at`, oldest first."""
        with self._mutex:
            claims = list(self._own_claims.values())
        quiet = (each for each in claims if each.reported and each.seen_at < at)
        return sorted(quiet, key=lambda each: each.seen_at)

    @property
    def needs_cleanup(self) -> bool:
        """Whether this process still has ZooKeeper nodes that it must delete when they expire.

        These are the nodes of its holders and waiters, and those that store its requests' results.
        """
        return bool(self._own_claims or self._result_expiries)

    def overdue(self, path: str, *, after_s: float) -> bool:
        """Return whether a waiter has failed to take an available lock for `after_s` seconds.

        `path` is the waiter's node. The time counts from the first call with that path.
        """
        now = clock.monotonic()
        with self._mutex:
            if len(self._overdue) > 1_000:
                self._overdue.clear()
            return now - self._overdue.setdefault(path, now) >= after_s

    # Contention hints for the fast path

    def seems_free(self, resource: Resource) -> bool:
        """Return True unless this process found the resource busy in the last `BUSY_S` seconds.

        If True, an acquire tries to take the lock directly, without first reading its wait queue.
        """
        return self._busy.get(resource, 0.0) < clock.monotonic()

    def note_busy(self, resource: Resource, *, busy: bool) -> None:
        """Remember for `BUSY_S` seconds that the resource is busy, or forget that if `busy` is
        False.

        While a resource counts as busy, acquires read its wait queue first. See `seems_free`.
        """
        with self._mutex:
            if busy:
                if len(self._busy) > 10_000:
                    self._busy.clear()
                self._busy[resource] = clock.monotonic() + BUSY_S
            else:
                self._busy.pop(resource, None)

    # Stored results

    def expire_result_in(self, id_: str, result_ttl_ms: int) -> None:
        """Schedule the deletion of the ZooKeeper node that keeps a request's result for retries."""
        with self._mutex:
            self._result_expiries.append(
                (clock.monotonic() + result_ttl_ms / 1000, self.tree.result(id_))
            )

    def delete_expired_results(self, op: ZooKeeperOperation) -> None:
        """Delete the expired ZooKeeper nodes in which this process kept results for retries."""
        now = clock.monotonic()
        with self._mutex:
            due = [path for at, path in self._result_expiries if at <= now]
        self._remove(op, due)
        with self._mutex:
            self._result_expiries = [each for each in self._result_expiries if each[0] > now]

    def _close_segment(self) -> None:
        def close(op: ZooKeeperOperation) -> None:
            if self.event_log.close_segment(op):
                self.run_in_background("trim the event log", self.event_log.trim)
                self.run_in_background("delete orphaned results", self._delete_orphaned_results)

        self.run_in_background("close an event segment", close)

    def _delete_orphaned_results(self, op: ZooKeeperOperation) -> float | None:
        """Delete expired result nodes, which keep finished lock requests' results for retries.

        A process normally deletes its own result nodes. This job cleans up after processes that
        have exited, by checking random samples. If every sample had many expired nodes, return a
        delay of 0 seconds so that the job runs again at once. Otherwise return None.
        """
        names, _ = op.send_one(GetChildren(self.tree.results))
        names = random.sample(names, min(RESULT_SAMPLE_SIZE * RESULT_SAMPLES_MAX, len(names)))
        for at in range(0, len(names), RESULT_SAMPLE_SIZE):
            paths = [f"{self.tree.results}/{name}" for name in names[at : at + RESULT_SAMPLE_SIZE]]
            now_ms = op.now().at_least()
            old = [
                path
                for path, node in zip(paths, op.send(*map(GetData, paths)), strict=True)
                if not isinstance(node, ZooKeeperRefused)
                and node[1].mtime_ms + parse_result(node[0]).result_ttl_ms < now_ms
            ]
            self._remove(op, old)
            if len(old) < RESULT_SAMPLE_SIZE * EXPIRED_SHARE_MAX:
                return None
        return 0.0 if names else None

    def _remove(self, op: ZooKeeperOperation, paths: Sequence[str]) -> None:
        for at in range(0, len(paths), BATCH):
            batch = paths[at : at + BATCH]
            (reply,) = op.send(Multi(tuple(map(Delete, batch))))
            if isinstance(reply, ZooKeeperRefused):  # one of the nodes was already deleted
                op.send(*(Multi((Delete(path),)) for path in batch))
