"""Acquires ZooKeeper locks: immediately if the resource is free, otherwise through its queue.

A free resource has no ZooKeeper node. The fast path uses one transaction to create the resource's
node, an ephemeral child node for the request (its *claim*) and the event. That transaction fails if
another client created the resource's node first.

For a busy resource, the queue is read first and the claim is added at its end. The claim is added
as a holder if it can share the resource with the claims ahead and the queue has not changed, and
otherwise as a waiter. A blocked request that does not wait adds no claim.
"""

from collections.abc import Sequence
from dataclasses import replace
from functools import partial

from coordination.connections.zookeeper.errors import ZooKeeperRefused
from coordination.connections.zookeeper.requests import (
    CheckVersion,
    Create,
    Delete,
    GetChildren,
    GetData,
    Multi,
    SetData,
    Stat,
    Step,
)
from coordination.exceptions import StoreUnavailable
from coordination.locks.core.types import (
    AcquireResult,
    Blocked,
    ClaimState,
    Granted,
    LockMode,
    LockRequest,
    RequestFinished,
    check_party_count,
)
from coordination.locks.stores.zookeeper import wait_queue
from coordination.locks.stores.zookeeper.claim_nodes import (
    ClaimNode,
    ClaimRecord,
    decode_record,
    epoch_of,
    waiter_record,
)
from coordination.locks.stores.zookeeper.event_log import LogHeader
from coordination.locks.stores.zookeeper.paths import claim_prefix, sequence_exhausted
from coordination.locks.stores.zookeeper.predecessor_watch import PredecessorWatch, can_follow
from coordination.locks.stores.zookeeper.request_sender import ZooKeeperOperation
from coordination.locks.stores.zookeeper.shared_state import OwnClaim, SharedStoreState
from coordination.locks.stores.zookeeper.wait_queue import ClaimQueue

REFRESH_AFTER_SHARE = 0.1
"""The fraction of a waiter's TTL that must pass before a poll rewrites the waiter's node to restart
the TTL. This avoids a write on every poll.
"""


class AcquireOperation:
    """One `acquire()` call on the ZooKeeper lock store: takes the lock or joins its wait queue."""

    def __init__(
        self,
        shared: SharedStoreState,
        op: ZooKeeperOperation,
        request: LockRequest,
        *,
        waiter_ttl_ms: int,
    ) -> None:
        self._shared = shared
        self._op = op
        self._request = request
        self._stay_ms = waiter_ttl_ms
        self._path = shared.tree.name(request.resource)
        self._was_overtaken = False
        """Whether another request joined the queue between this call's read and its write.

        With many callers, such conflicts could repeat until the deadline. A request that may wait
        therefore stops requiring an unchanged queue.
        """

    def run(self) -> AcquireResult:
        """Run the acquire and return its result. Raises StoreUnavailable or OutcomeUnknown."""
        while True:
            own_claim = self._shared.own_claim(self._request.id)
            result = self._acquire_new() if own_claim is None else self._poll(own_claim)
            if result is not None:  # None means that the state changed, so try again
                return result

    # Requests that have no claim yet

    def _acquire_new(self) -> AcquireResult | None:
        request, shared = self._request, self._shared
        if shared.seems_free(request.resource):
            result = self._acquire_free()
            if result is not None or shared.own_claim(request.id) is not None:
                return result
            shared.note_busy(request.resource, busy=True)
        queue = wait_queue.read_queue(shared, self._op, request.resource)
        if queue is None:
            shared.note_busy(request.resource, busy=False)
            return None
        if (index := queue.index(request.id)) is not None:
            self._adopt(queue, index)
            return None
        if queue.is_old and not queue.names:
            # A new node restarts the numbers. The server's own cleanup may never find it empty.
            (deleted,) = self._op.send(Multi((Delete(self._path, queue.version),)))
            if not isinstance(deleted, ZooKeeperRefused):
                return None
        return self._append_claim(queue)

    def _append_claim(self, queue: ClaimQueue) -> AcquireResult | None:
        """Add the request to an existing wait queue: as a holder if possible, otherwise as a
        waiter.

        A blocked request that does not wait is not added. Return None if there is no result yet and
        the acquire must continue, for example because the queue changed.
        """
        request, shared = self._request, self._shared
        if sequence_exhausted(queue.names):
            raise StoreUnavailable(
                f"{request.resource}: ZooKeeper has run out of sequence numbers for its wait "
                "queue. Try again after the current holders and waiters have finished.",
                name=request.name,
                store=shared.store.alias,
            )
        is_party = request.mode is LockMode.PARTY
        if is_party and any(each.limit != request.limit for each in queue.names):
            check_party_count(
                request, expected=self._expected_parties(queue), store=shared.store.alias
            )
        if queue.admits(request.mode, request.limit):
            if self._was_overtaken and self._stay_ms and queue.names:
                return self._join_waiters(queue)  # The poll that follows takes the lock.
            return self._join_holders(queue)
        # Look for expired holders first, unless the request would have to queue behind waiters.
        if self._stay_ms and len(queue.names) > queue.admitted:
            return self._join_waiters(queue)
        left_ms = self._blocked_ms(queue, len(queue.names)) if queue.names else 0
        if left_ms is None:
            return None
        if self._stay_ms:
            return self._join_waiters(queue)
        (call,) = self._op.send(GetData(shared.tree.result(request.id)))
        if not isinstance(call, ZooKeeperRefused):
            return RequestFinished()
        return Blocked(position=None, retry_after_ms=left_ms)

    def _expected_parties(self, queue: ClaimQueue) -> int | None:
        """Return the number of parties that the barrier's live waiters expect, or None if it has
        none.
        """
        now_ms = self._op.now().at_least()
        for claim in wait_queue.read_claims(self._op, queue, queue.names):
            if claim.record.state is ClaimState.WAITING and claim.until_ms > now_ms:
                return claim.record.limit
        return None

    def _acquire_free(self) -> AcquireResult | None:
        request = self._request
        alone = request.mode is not LockMode.PARTY or request.limit == 1
        try:
            return self._create_claim(Create(path=self._path, container=True), holding=alone)
        except ZooKeeperRefused as conflict:
            if conflict.error_code == "NoNode":
                self._shared.event_log.repair(self._op)
                return None
            if conflict.error_code != "NodeExists":
                raise
            return None

    def _join_holders(self, queue: ClaimQueue) -> AcquireResult | None:
        """Add the request as a holder of a resource whose queue was just read and has room for it.

        Return None, without adding the request, if another request joined the queue or the queue
        was deleted after that read.
        """
        try:
            return self._create_claim(SetData(self._path, b"", queue.version), holding=True)
        except ZooKeeperRefused as conflict:
            if conflict.error_code not in ("BadVersion", "NoNode"):
                raise
            self._was_overtaken = True
            return None

    def _party_guards(self, queue: ClaimQueue) -> Sequence[Step]:
        """Return transaction steps that ensure a barrier's waiters all use the same `parties`.

        Normally the steps fail if the wait queue has changed since it was read. If this request has
        already lost such a race, they only check that the newest waiter's node is unchanged.

        That weaker check is used only if the newest waiter has this request's `parties` and over
        half of its TTL left. Until that waiter expires, callers with another value are rejected.
        """
        newest = queue.names[-1:] if self._was_overtaken else ()
        for claim in wait_queue.read_claims(self._op, queue, newest):
            record, left_ms = claim.record, claim.until_ms - self._op.now().at_most()
            is_waiting = record.state is ClaimState.WAITING and left_ms > record.lasts_ms / 2
            if is_waiting and record.limit == self._request.limit:
                return CheckVersion(claim.path, claim.stat.version), SetData(self._path, b"")
        return (SetData(self._path, b"", queue.version),)

    def _join_waiters(self, queue: ClaimQueue) -> AcquireResult | None:
        request = self._request
        is_party = request.mode is LockMode.PARTY
        guards = self._party_guards(queue) if is_party else (SetData(self._path, b""),)
        try:
            result = self._create_claim(*guards, holding=False)
        except ZooKeeperRefused as conflict:
            if conflict.error_code not in ("BadVersion", "NoNode"):
                raise
            self._was_overtaken = True
            return None
        own_claim = self._shared.own_claim(request.id)
        if own_claim is None or request.mode is not LockMode.EXCLUSIVE:
            return result
        # An exclusive waiter may watch any claim ahead of it, so the earlier read is recent enough.
        position, joined = len(queue.names), queue.with_claim(own_claim.claim)
        ahead, own = joined.names[-2:]
        if can_follow(ahead, own, position=position):
            return self._follow(own_claim, queue.path_of(ahead), position=position)
        return self._wait(own_claim.claim, joined)

    def _create_claim(self, *guards: Step, holding: bool) -> AcquireResult | None:
        """Create the request's ephemeral holder or waiter node, and log an event, atomically.

        `guards` are extra steps for the same ZooKeeper transaction. If another client's change to
        the queue makes a guard fail, ZooKeeperRefused is raised. The last guard must create or
        update the parent node, which supplies the new node's time and transaction id.

        Return the lease for a holder, or `RequestFinished` if the request id was already used.
        Return None if the acquire has no result yet, for example because the request is now
        waiting.
        """
        request, shared = self._request, self._shared
        call = shared.tree.result(request.id)
        prefix = claim_prefix(request.id, request.mode, request.limit)
        record = waiter_record(request, waiter_ttl_ms=self._stay_ms)

        def steps(log: LogHeader) -> Sequence[Step]:
            nonlocal record
            if holding:
                record = _holder_record(record, log)
                event = shared.event_log.granted(
                    log, request.resource, request.id, **_event_fields(record)
                )
            else:
                fields = _event_fields(record)
                del fields["lasts_ms"]
                event = shared.event_log.event(
                    log, "lock.waiting", request.resource, request.id, **fields
                )
            claim = Create(
                path=f"{self._path}/{prefix}", data=record.packed(), ephemeral=True, sequence=True
            )
            return Create(path=call), Delete(call), *guards, claim, event

        try:
            *_, stat, path, _ = shared.event_log.commit(self._op, steps)
        except ZooKeeperRefused as conflict:
            if conflict.index == 0 and conflict.error_code == "NodeExists":
                return RequestFinished()
            raise
        # The parent is written in the same commit, so its Stat has the claim's time and zxid.
        own = _claim_stat(stat, owner=shared.store.session or 0)
        claim = ClaimNode(path, record, own)
        shared.cache_claim(request.resource, claim)
        return self._finish_grant(claim) if holding else None

    def _adopt(self, queue: ClaimQueue, index: int) -> None:
        """Recover the node that an earlier call for this request created before its reply was lost.

        The node is cached for reuse if it belongs to the current ZooKeeper session. Otherwise it is
        deleted, because the other session could end at any time.
        """
        for claim in wait_queue.read_claims(self._op, queue, [queue.names[index]]):
            if claim.stat.owner == self._shared.store.session:
                self._shared.cache_claim(self._request.resource, claim)
            else:
                # The claim belongs to another session, which could end at any time, so it cannot be
                # used.
                self._delete_claim(claim)

    def _delete_claim(self, claim: ClaimNode) -> None:
        event_log, record = self._shared.event_log, claim.record
        kind = "lock.expired" if record.state is ClaimState.HELD else "lock.gave_up"
        fields = {"token": claim.token, "owner": record.owner, "state": record.state}
        try:
            event_log.commit(
                self._op,
                lambda log: (
                    Delete(claim.path),
                    event_log.event(log, kind, self._request.resource, record.id, **fields),
                ),
            )
        except ZooKeeperRefused as conflict:
            if conflict.error_code != "NoNode":
                raise

    # Requests that already have a claim

    def _poll(self, own_claim: OwnClaim) -> AcquireResult | None:
        watch, own_claim.predecessor = own_claim.predecessor, None
        if watch is not None and not own_claim.stale:
            if watch.has_freed_lock:
                return self._confirm(own_claim.claim)
            if watch.may_be_granted_now and self._is_fresh(own_claim.claim):
                return self._follow(own_claim, watch.path, position=None)
        return self._poll_queue(own_claim)

    def _poll_queue(self, own_claim: OwnClaim) -> AcquireResult | None:
        request, shared = self._request, self._shared
        queue, claim = self._read_own_claim(own_claim)
        if queue is None or claim is None:
            shared.drop_claim(request.id)
            return None
        if claim.record.state is ClaimState.HELD:
            return self._repeat_grant(claim)
        if request.mode is LockMode.PARTY:
            if claim.record.state is ClaimState.HANDED:
                return self._confirm(claim)
            if wait_queue.release_barrier(shared, self._op, queue):
                return None
            return self._wait(claim, queue)
        position = queue.index(request.id)
        if position is None:
            shared.drop_claim(request.id)
            return None
        return self._confirm(claim) if position < queue.admitted else self._wait(claim, queue)

    def _follow(self, own_claim: OwnClaim, path: str, *, position: int | None) -> Blocked | None:
        """Set a data watch on `path`, the node directly ahead of this waiter in the lock's queue.

        `position` is this waiter's index in the queue, or None if unknown. Return `Blocked` if the
        waiter can now sleep. Return None if the caller must read the queue again, either because
        the node ahead is gone, or because that node is still waiting and `position` is unknown. See
        `predecessor_watch`.
        """
        request, shared = self._request, self._shared
        watch = PredecessorWatch(path, partial(shared.wakeups.notify, request.id))
        (reply,) = self._op.send(GetData(path, watch))
        if isinstance(reply, ZooKeeperRefused):
            return None
        ahead = ClaimNode(path, decode_record(reply[0]), reply[1])
        if ahead.record.state is not ClaimState.WAITING:
            watch.was_granted, position = True, 1
        if position is None:
            return None
        left_ms = wait_queue.check_blocker(
            shared, self._op, request.resource, ahead, admitted=position == 1
        )
        if left_ms is None:
            return None
        own_claim.predecessor = watch
        return Blocked(position=position, retry_after_ms=left_ms)

    def _read_own_claim(self, own_claim: OwnClaim) -> tuple[ClaimQueue | None, ClaimNode | None]:
        """Return the wait queue and this request's znode in it. Either is None if deleted."""
        request = self._request
        waits = own_claim.claim.record.state is ClaimState.WAITING and not own_claim.stale
        if waits and request.mode in (LockMode.EXCLUSIVE, LockMode.SHARED):
            # Use the cached claim. Others write it only if the waiter is late, and the next write
            # detects that.
            return wait_queue.read_queue(self._shared, self._op, request.resource), own_claim.claim
        own, names = self._op.send(GetData(own_claim.claim.path), GetChildren(self._path))
        queue = wait_queue.queue_from_reply(self._shared, request.resource, names)
        if isinstance(own, ZooKeeperRefused):
            return queue, None
        return queue, ClaimNode(own_claim.claim.path, decode_record(own[0]), own[1])

    def _mark_stale(self) -> None:
        own_claim = self._shared.own_claim(self._request.id)
        if own_claim is not None:
            own_claim.mark_stale()

    def _repeat_grant(self, claim: ClaimNode) -> AcquireResult | None:
        clock = self._op.now()
        if claim.until_ms <= clock.at_least():
            wait_queue.remove_expired(self._shared, self._op, self._request.resource, claim)
            self._shared.drop_claim(self._request.id)
            return None
        if claim.token is None:
            return self._finish_grant(claim)
        return self._report_grant(claim, now_ms=clock.at_most())

    def _finish_grant(self, claim: ClaimNode) -> AcquireResult | None:
        """Return the lease of a request whose node was just marked as holding the lock.

        The fencing token is a base number plus a counter from the zxid (ZooKeeper transaction id)
        of the write that marked the node. The counter restarts after a ZooKeeper leader election,
        so a new base is needed. If the write used an outdated base, update the base and write the
        node again.
        """
        if claim.token is None:
            self._shared.event_log.begin_epoch(self._op, epoch_of(claim.stat.mzxid))
            return self._confirm(claim)
        return self._report_grant(claim, now_ms=claim.stat.mtime_ms)

    def _report_grant(self, claim: ClaimNode, *, now_ms: int) -> Granted:
        self._shared.cache_claim(self._request.resource, claim).reported = True
        return claim.held(now_ms=now_ms)

    def _confirm(self, claim: ClaimNode) -> AcquireResult | None:
        """Take the lock for a waiter whose turn has come, by marking its node as held.

        The fencing token is derived from this write's zxid (ZooKeeper transaction id). Return the
        lease, or None if the node was changed or deleted in the meantime.
        """
        shared, request = self._shared, self._request
        record = claim.record

        def steps(log: LogHeader) -> Sequence[Step]:
            nonlocal record
            record = _holder_record(claim.record, log)
            return (
                SetData(claim.path, record.packed(), claim.stat.version),
                shared.event_log.granted(
                    log, request.resource, request.id, **_event_fields(record)
                ),
            )

        try:
            stat, _ = shared.event_log.commit(self._op, steps)
        except ZooKeeperRefused as conflict:
            if conflict.error_code not in ("NoNode", "BadVersion"):
                raise
            self._mark_stale()
            return None
        return self._finish_grant(ClaimNode(claim.path, record, stat))

    def _wait(self, claim: ClaimNode, queue: ClaimQueue) -> AcquireResult | None:
        """Keep a blocked request waiting, and return a `Blocked` result with its queue position.

        This restarts the waiter's TTL, removes expired nodes ahead of it, and sets the ZooKeeper
        watches that wake it. Return None if the queue changed and must be read again.
        """
        position = queue.index(self._request.id)
        if position is None:
            return None
        if self._stay_ms:
            refreshed = self._refresh_waiter(claim)
            if refreshed is None:
                return None
            claim = refreshed
        own_claim = self._shared.cache_claim(self._request.resource, claim)
        if (
            claim.record.mode is LockMode.EXCLUSIVE
            and len(wait_queue.blockers_to_check(queue, position)) == 1
        ):
            left_ms = wait_queue.watch_blocker_ms(
                self._shared, self._op, queue, position, own_claim.on_watch_event
            )
            watched = True
        else:
            left_ms = self._blocked_ms(queue, position)
            watched = left_ms is not None and self._set_watches(own_claim, queue, position)
        if left_ms is None or not watched:
            return None
        admitted_ahead = 0 if claim.record.mode is LockMode.PARTY else queue.admitted
        return Blocked(position=position - admitted_ahead + 1, retry_after_ms=left_ms)

    def _is_fresh(self, claim: ClaimNode) -> bool:
        """Return whether the waiter's TTL was restarted recently."""
        age_ms = self._op.now().at_most() - claim.stat.mtime_ms
        is_recent = age_ms < self._stay_ms * REFRESH_AFTER_SHARE
        return is_recent and claim.record.lasts_ms == self._stay_ms

    def _refresh_waiter(self, claim: ClaimNode) -> ClaimNode | None:
        """Restart the waiter's TTL. Return None if another process wrote the node in the meantime.

        The write is skipped if the TTL was restarted recently, to avoid a write on every poll.
        """
        if self._is_fresh(claim):
            return claim
        own_claim = self._shared.own_claim(self._request.id)
        if own_claim is not None:
            # This write fires the waiter's own watch, which must not wake it in an endless loop.
            own_claim.expects_own_event = own_claim.watched
        record = replace(claim.record, lasts_ms=self._stay_ms)
        refresh = Multi((SetData(claim.path, record.packed(), claim.stat.version),))
        (written,) = self._op.send(refresh)
        if isinstance(written, ZooKeeperRefused):
            self._mark_stale()
            return None
        return ClaimNode(claim.path, record, written[0])

    def _blocked_ms(self, queue: ClaimQueue, position: int) -> int | None:
        if self._request.mode is LockMode.PARTY:
            return self._stay_ms
        return wait_queue.blocked_ms(self._shared, self._op, queue, position)

    def _set_watches(self, own_claim: OwnClaim, queue: ClaimQueue, position: int) -> bool:
        """Set the ZooKeeper watches that wake a waiter when its turn may have come.

        Return False if the queue has already changed, so that the caller must read it again.

        An exclusive waiter watches the node ahead of it, and a shared waiter watches the nearest
        non-shared node ahead. Semaphore and barrier waiters watch their own node, which is written
        by the client that releases a permit or completes the barrier. The first semaphore waiter
        also watches for holders that die.
        """
        match self._request.mode:
            case LockMode.EXCLUSIVE:
                return self._watch_deletion(own_claim, queue, position - 1)
            case LockMode.SHARED:
                others = (
                    at for at in range(position) if queue.names[at].mode is not LockMode.SHARED
                )
                last = max(others, default=None)
                return last is not None and self._watch_deletion(own_claim, queue, last)
        own_claim.watched = True
        own, names = self._op.send(
            GetData(own_claim.claim.path, own_claim.on_watch_event),
            GetChildren(
                self._path, own_claim.on_watch_event if position == queue.admitted else None
            ),
        )
        if isinstance(own, ZooKeeperRefused) or isinstance(names, ZooKeeperRefused):
            return False
        unwritten: bool = own[1].version == own_claim.claim.stat.version
        return unwritten and {each.node for each in queue.names}.issubset(names[0])

    def _watch_deletion(self, own_claim: OwnClaim, queue: ClaimQueue, position: int) -> bool:
        # Watch the children, which fires only on deletion. A data watch would fire on every
        # renewal.
        (reply,) = self._op.send(
            GetChildren(queue.path_of(queue.names[position]), own_claim.on_watch_event)
        )
        return not isinstance(reply, ZooKeeperRefused)


def _holder_record(record: ClaimRecord, log: LogHeader) -> ClaimRecord:
    return replace(
        record,
        state=ClaimState.HELD,
        lasts_ms=record.ttl_ms,
        until_ms=None,
        epoch=log.epoch,
        base=log.base,
        token=None,
        since_ms=None,
    )


def _event_fields(record: ClaimRecord) -> dict[str, object]:
    """Return the details of a holder or waiter to include in the event that announces it."""
    return {
        "mode": record.mode,
        "limit": record.limit,
        "owner": record.owner,
        "lasts_ms": record.lasts_ms,
        "context": record.context,
        "metadata": record.metadata,
    }


def _claim_stat(stat: Stat, *, owner: int) -> Stat:
    """Build the ZooKeeper Stat (node metadata) of a holder's or waiter's newly created node.

    `stat` is that of the parent node, which was written in the same transaction and therefore has
    the same time and zxid. `owner` is the id of the session.
    """
    return stat._replace(
        czxid=stat.mzxid, ctime_ms=stat.mtime_ms, version=0, owner=owner, children=0
    )
