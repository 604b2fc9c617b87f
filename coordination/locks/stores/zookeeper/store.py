"""The ZooKeeper lock store. Each holder and waiter is an ephemeral sequential node.

A dead holder's locks are freed when its session expires, and the leader's clock decides when leases
expire. There is no server-side logic: holders and waiters advance the queue themselves. When the
connection drops, all grants of the process are marked as lost at once, because the session may then
expire without notice.
"""

import weakref
from collections.abc import Mapping, Sequence
from contextlib import AbstractContextManager
from typing import Any

from coordination import runtime
from coordination.connections.zookeeper.store import SILENCE_CHECKS, SessionState, ZooKeeperStore
from coordination.exceptions import CoordinationError, InvalidArgument
from coordination.locks.core.types import (
    AcquiredLease,
    AcquireResult,
    Blocked,
    Granted,
    LastPoll,
    LockInfo,
    LockMode,
    LockRequest,
    ReleaseResult,
    Resource,
    WaitersReply,
)
from coordination.locks.stores.session_loss import report_session_lost
from coordination.locks.stores.zookeeper import lock_info, release, renewal, wait_queue
from coordination.locks.stores.zookeeper.acquisition import AcquireOperation
from coordination.locks.stores.zookeeper.deleted_nodes import check_quiet_holders
from coordination.locks.stores.zookeeper.event_log import RawEvent
from coordination.locks.stores.zookeeper.event_nodes import LockLogEvent
from coordination.locks.stores.zookeeper.heartbeat import send_heartbeat
from coordination.locks.stores.zookeeper.release import ReleaseOperation
from coordination.locks.stores.zookeeper.renewal import RenewOperation
from coordination.locks.stores.zookeeper.request_sender import ZooKeeperOperation
from coordination.locks.stores.zookeeper.session_reconciler import (
    SessionReconciler,
    record_session_end,
)
from coordination.locks.stores.zookeeper.shared_state import OwnClaim, SharedStoreState
from coordination.runtime.retry import retry_if_unknown
from coordination.runtime.wakeup import Wakeup

TOKEN_MAX = 2**53 - 1
EVENTS_MAX = 500
"""The maximum number of events per read. Each event is a separate node."""
BARRIER_TRY_MS = 1_000
"""The TTL of the temporary queue entry that a barrier call with `wait=0` creates.

The call needs the entry to be counted as a party while it checks whether all others have arrived.
"""
TICK_S = 1.0
"""How often this process checks its connection and cleans up its nodes."""


class ZooKeeperLocks:
    """Implements `LockStore` for ZooKeeper."""

    joins_max = 16
    """Readers and barrier parties first try to join by compare-and-set, which fails in a crowd."""

    def __init__(self, store: ZooKeeperStore, *, node: str) -> None:
        self.alias = store.alias
        self.deadline_ms = store.deadline_ms
        self._shared = SharedStoreState(store, node=node)
        self._reconciler = SessionReconciler(self._shared)
        runtime.register(reset=self._shared.reset)
        # A weak reference, so that the connection does not keep this store alive.
        this = weakref.ref(self)

        def on_session_change(session: SessionState) -> None:
            if (locks := this()) is not None:
                locks._on_session_change(session)

        store.listen(on_session_change)

    def acquire(
        self, request: LockRequest, *, waiter_ttl_ms: int, deadline_ms: int | None = None
    ) -> AcquireResult:
        if request.mode is LockMode.PARTY and not waiter_ttl_ms:
            return self._try_barrier(request, deadline_ms=deadline_ms)
        op = self._shared.start_operation(deadline_ms)
        try:
            return AcquireOperation(self._shared, op, request, waiter_ttl_ms=waiter_ttl_ms).run()
        except BaseException:
            self._shared.mark_in_doubt(request.id)
            raise
        finally:
            self._schedule_cleanup()

    def _try_barrier(self, request: LockRequest, *, deadline_ms: int | None) -> AcquireResult:
        """Pass the barrier if all other parties have already arrived, without waiting for them.

        To be counted as a party, the request joins the queue and leaves it again if it is blocked.
        """
        result = self.acquire(request, waiter_ttl_ms=BARRIER_TRY_MS, deadline_ms=deadline_ms)
        if isinstance(result, Blocked):
            # A handover between the two calls is harmless, because a barrier party blocks no one.
            self.release(request, deadline_ms=deadline_ms)
            return Blocked(position=None, retry_after_ms=result.retry_after_ms)
        return result

    def heartbeat(
        self, waiters: Mapping[Resource, Sequence[str]], *, waiter_ttl_ms: int
    ) -> list[WaitersReply]:
        """Also remove the expired waiters that block the given ones."""
        return send_heartbeat(self._shared, waiters, waiter_ttl_ms=waiter_ttl_ms)

    def release(
        self,
        request: LockRequest,
        *,
        details: Mapping[str, Any] | None = None,
        deadline_ms: int | None = None,
    ) -> ReleaseResult:
        try:
            return ReleaseOperation(
                self._shared, self._shared.start_operation(deadline_ms), request, details
            ).run()
        except CoordinationError:
            if self._shared.may_have_orphaned_claim(request.id):
                release.release_in_background(self._shared, request)
            raise
        finally:
            self._schedule_cleanup()

    def renew(
        self, requests: Sequence[LockRequest], *, deadline_ms: int | None = None
    ) -> list[Granted | CoordinationError | None]:
        return RenewOperation(self._shared, self._shared.start_operation(deadline_ms)).renew(
            requests
        )

    def force_release(
        self, resource: Resource, *, call: str, result_ttl_ms: int, actor: str, reason: str
    ) -> list[int]:
        details = {"actor": actor, "reason": reason}
        return retry_if_unknown(
            lambda deadline_ms: release.force_release(
                self._shared,
                self._shared.start_operation(deadline_ms),
                resource,
                call,
                details,
                result_ttl_ms=result_ttl_ms,
            ),
            deadline_ms=self.deadline_ms,
        )

    def request_revoke(self, resource: Resource, *, grace_ms: int, actor: str, reason: str) -> int:
        details = {"actor": actor, "reason": reason}
        op = self._shared.start_operation()
        return renewal.request_revoke(
            self._shared, op, resource, grace_ms=grace_ms, details=details
        )

    def info(self, resource: Resource) -> LockInfo:
        return lock_info.info(self._shared, self._shared.start_operation(), resource)

    def contended(self) -> list[LockInfo]:
        return lock_info.contended(self._shared, self._shared.start_operation())

    def highest_token(self) -> int:
        return self._shared.event_log.highest_token(self._shared.start_operation())

    def raise_tokens(self, above: int) -> None:
        if not 0 <= above < TOKEN_MAX:
            raise InvalidArgument(
                "Cannot raise the fencing tokens of this ZooKeeper store: `above` must be from 0 "
                f"to 2^53 - 1, not {above}."
            )
        self._shared.event_log.raise_base(self._shared.start_operation(), above)

    def accept_handover(
        self, _request: LockRequest, _message: bytes, _last_poll: LastPoll
    ) -> AcquiredLease | None:
        """Return None, because this store's notifications do not contain the lease."""
        return None

    def wakeup(self, request: LockRequest) -> AbstractContextManager[Wakeup]:
        """Also notify the `Wakeup` when the ZooKeeper session changes."""
        return self._shared.wakeups.register(request.id)

    def events(self, *, after: int = -1, limit: int = EVENTS_MAX) -> list[LockLogEvent]:
        """Return up to `limit` lock events that follow position `after` in the event log, in order.

        If two consecutive events' positions differ by more than 1, the events in between were
        deleted.
        """
        op = self._shared.start_operation()
        return self._shared.event_log.events(op, after=after, limit=limit)

    def entries(self, *, after: int = -1, limit: int = EVENTS_MAX) -> list[RawEvent]:
        """Return up to `limit` lock events after the log position `after`, without decoding them.

        Each is a tuple of its position, its node's data and its node's Stat. `events()` returns the
        same events decoded.
        """
        return self._shared.event_log.entries(
            self._shared.start_operation(), after=after, limit=limit
        )

    def last_position(self) -> int:
        """Return the event log position of the last lock event recorded before this call.

        Return -1 if the log has no events.
        """
        return self._shared.event_log.last(self._shared.start_operation())

    def live_resources(self) -> list[Resource]:
        """Return every resource that has a holder or a waiter."""
        return lock_info.live_resources(self._shared, self._shared.start_operation())

    def in_use(self, resources: Sequence[Resource]) -> list[Resource]:
        """Return those of `resources` that have a holder or a waiter."""
        queues = lock_info.read_queues(self._shared, self._shared.start_operation(), resources)
        return [queue.resource for queue in queues if queue.names]

    def info_with_expired(self, resource: Resource) -> LockInfo:
        """Like `info()`, but include expired holders and waiters that have no expiry event yet."""
        return lock_info.info(
            self._shared, self._shared.start_operation(), resource, include_expired=True
        )

    def reconcile(self) -> int:
        """Record events for the lock holders and waiters whose ZooKeeper session expired.

        Return the number of newly recorded events.
        """
        return self._reconciler.reconcile()

    def _on_session_change(self, session: SessionState) -> None:
        """React to a change in the state of the ZooKeeper session, and wake all waiters.

        Unless the session is connected, report this process's locks as lost. If the session has
        ended, also schedule events for the holders and waiters that ended with it. This runs in the
        connection's thread, so it must not send requests.
        """
        shared = self._shared
        if session is not SessionState.CONNECTED:
            report_session_lost(self, session.value)
            shared.clock.invalidate()
        if session is SessionState.LOST:
            for own_claim in shared.session_ended():
                self._record_session_end(own_claim)
        shared.wakeups.notify_all()

    def _record_session_end(self, own_claim: OwnClaim) -> None:
        """Schedule an event saying that a holder or waiter was removed when its session ended.

        The background job runs once a new ZooKeeper session exists. It records nothing if the
        request has a node in ZooKeeper at that time.
        """

        def record_end(op: ZooKeeperOperation) -> None:
            record = own_claim.claim.record
            if wait_queue.find_claim(self._shared, op, own_claim.resource, record.id) is None:
                ended = (own_claim.resource, record.id, own_claim.claim.token, record.owner)
                record_session_end(self._shared, op, *ended)

        self._shared.run_in_background(
            ("record the end of a claim", own_claim.claim.path), record_end
        )

    def _schedule_cleanup(self) -> None:
        if self._shared.needs_cleanup:
            self._shared.run_in_background("clean up claims", self._tick, delay_s=self._tick_s())

    def _tick_s(self) -> float:
        return min(TICK_S, self._shared.store.session_ms / 1000 / SILENCE_CHECKS)

    def _tick(self, op: ZooKeeperOperation) -> float | None:
        """Detect an unresponsive server, and delete this process's expired ZooKeeper nodes.

        Return the seconds until the next run, or None if this process has nothing left to clean up.
        """
        shared = self._shared
        shared.store.check_silence()
        for own_claim in shared.expired_claims():
            id_ = own_claim.claim.record.id
            claim = wait_queue.find_claim(shared, op, own_claim.resource, id_)
            if claim is not None:
                if claim.until_ms > op.now().at_least():
                    shared.cache_claim(own_claim.resource, claim)
                    continue
                wait_queue.remove_expired(shared, op, own_claim.resource, claim)
            shared.drop_claim(id_)
            release.serve_soon(shared, own_claim.resource, claim.record.mode if claim else None)
        shared.delete_expired_results(op)
        check_quiet_holders(shared, op)
        return self._tick_s() if shared.needs_cleanup else None
