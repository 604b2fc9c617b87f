"""Releases ZooKeeper locks, removes waiters from their queues, and runs forced releases."""

from collections.abc import Mapping, Sequence
from contextlib import suppress
from typing import Any

from coordination.connections.zookeeper.errors import ZooKeeperRefused
from coordination.connections.zookeeper.requests import Create, Delete, GetChildren, GetData, Step
from coordination.locks.core.types import ClaimState, LockMode, LockRequest, ReleaseResult, Resource
from coordination.locks.stores.zookeeper import wait_queue
from coordination.locks.stores.zookeeper.claim_nodes import ClaimNode
from coordination.locks.stores.zookeeper.deleted_nodes import report_if_deleted
from coordination.locks.stores.zookeeper.event_log import LogHeader
from coordination.locks.stores.zookeeper.request_sender import ZooKeeperOperation
from coordination.locks.stores.zookeeper.result_nodes import (
    RequestOutcome,
    create_result,
    parse_result,
)
from coordination.locks.stores.zookeeper.shared_state import SharedStoreState

HANDOVER_CHECK_S = 0.3
"""Seconds after a release until a background job checks that the next waiter has taken the lock. A
waiter that is alive takes the lock sooner.
"""


class ReleaseOperation:
    """One `release()` call, which deletes the ZooKeeper node of a lock's holder or waiter."""

    def __init__(
        self,
        shared: SharedStoreState,
        op: ZooKeeperOperation,
        request: LockRequest,
        details: Mapping[str, Any] | None = None,
    ) -> None:
        self._shared = shared
        self._details = details or {}
        self._op = op
        self._request = request
        self._resource = request.resource
        self._path = shared.tree.name(request.resource)
        self._result_path = shared.tree.result(request.id)

    def run(self) -> ReleaseResult:
        """Run the release and return its result. Raises StoreUnavailable or OutcomeUnknown."""
        while True:
            own_claim = self._shared.own_claim(self._request.id)
            claim = self._find_claim() if own_claim is None else own_claim.claim
            result = self._release_missing() if claim is None else self._release_claim(claim)
            if result is not None:
                return result

    def _find_claim(self) -> ClaimNode | None:
        """Look up the request's node in ZooKeeper when this process has not cached it.

        Another process, or a call whose reply was lost, may have created the node.
        """
        return wait_queue.find_claim(self._shared, self._op, self._resource, self._request.id)

    def _release_missing(self) -> ReleaseResult | None:
        """Handle a request that has no node: it was already released, or never held the lock."""
        (call,) = self._op.send(GetData(self._result_path))
        has_result = not isinstance(call, ZooKeeperRefused)
        if has_result and parse_result(call[0]).outcome is RequestOutcome.RELEASED:
            return ReleaseResult.RELEASED
        request, shared = self._request, self._shared
        try:
            shared.event_log.commit(
                self._op,
                lambda log: (
                    # Store the result, so that a delayed duplicate of the acquire call is not
                    # granted.
                    *(() if has_result else (self._create_result(RequestOutcome.LEFT),)),
                    shared.event_log.event(log, "lock.release_refused", self._resource, request.id),
                ),
            )
        except ZooKeeperRefused as conflict:
            if conflict.error_code != "NodeExists":
                raise
            return None
        if not has_result:
            shared.expire_result_in(request.id, request.result_ttl_ms)
        # A delayed duplicate may have been granted just before the result was stored.
        late = self._find_claim()
        if late is not None:
            wait_queue.remove_expired(shared, self._op, self._resource, late)
        return ReleaseResult.LOST

    def _release_claim(self, claim: ClaimNode) -> ReleaseResult | None:
        """Delete the request's node. Return None if the state changed and the caller must retry."""
        if claim.record.state is ClaimState.HELD and claim.until_ms <= self._op.now().at_least():
            return self._release_expired(claim)
        held = claim.record.state is not ClaimState.WAITING or self._is_admitted(claim)
        shared, resource = self._shared, self._resource
        # If there was no recent contention, try to delete the resource's node in the same step.
        last = shared.seems_free(resource)
        try:
            self._commit(claim, held=held, last=last)
        except ZooKeeperRefused as conflict:
            if conflict.error_code == "NotEmpty":
                shared.note_busy(resource, busy=True)
                return None
            if conflict.error_code not in ("NoNode", "NodeExists"):
                raise
            # the claim is a delayed duplicate of a finished request
            if conflict.error_code == "NodeExists":
                wait_queue.remove_expired(shared, self._op, resource, claim)
            else:
                report_if_deleted(shared, shared.own_claim(claim.record.id))
            shared.drop_claim(claim.record.id)
            return None
        shared.drop_claim(claim.record.id)
        shared.expire_result_in(claim.record.id, self._request.result_ttl_ms)
        if not last:
            self._serve()
        return ReleaseResult.RELEASED if held else ReleaseResult.LEFT

    def _commit(self, claim: ClaimNode, *, held: bool, last: bool) -> None:
        record, event_log = claim.record, self._shared.event_log
        # A waiter that was next, but has no grant event, is recorded as leaving the queue.
        waited = record.state is ClaimState.WAITING
        kind = "lock.gave_up" if waited else "lock.released"

        def steps(log: LogHeader) -> Sequence[Step]:
            fields = {"token": claim.token, "owner": record.owner, **self._details}
            return (
                Delete(claim.path),
                *((Delete(self._path),) if last else ()),
                self._create_result(RequestOutcome.RELEASED if held else RequestOutcome.LEFT),
                event_log.event(log, kind, self._resource, record.id, **fields),
            )

        event_log.commit(self._op, steps)

    def _release_expired(self, claim: ClaimNode) -> ReleaseResult | None:
        """Check whether a holder's lease has really expired, and if so delete the holder's node.

        The node is read again, because the cached copy may be out of date. This always returns
        None, so that the caller retries the release with the current state.
        """
        current = self._find_claim()
        if current is None or current.until_ms > self._op.now().at_least():
            if current is not None:
                self._shared.cache_claim(self._resource, current)
            else:
                self._shared.drop_claim(claim.record.id)
            return None
        wait_queue.remove_expired(self._shared, self._op, self._resource, current)
        self._shared.drop_claim(claim.record.id)
        self._serve()
        return None

    def _create_result(self, outcome: RequestOutcome) -> Create:
        return create_result(self._result_path, outcome, result_ttl_ms=self._request.result_ttl_ms)

    def _is_admitted(self, claim: ClaimNode) -> bool:
        """Return whether this waiter's turn has come, so that it could already have taken the
        lock.
        """
        if claim.record.mode is LockMode.PARTY:
            return False
        queue = wait_queue.read_queue(self._shared, self._op, self._resource)
        index = None if queue is None else queue.index(claim.record.id)
        return queue is not None and index is not None and index < queue.admitted

    def _serve(self) -> None:
        serve_soon(self._shared, self._request.resource, self._request.mode)


def serve_soon(shared: SharedStoreState, resource: Resource, mode: LockMode | None) -> None:
    """Schedule a background job that offers a free lock to the next waiter, if that one is slow.

    Normally the waiter takes the lock without an offer. A waiter that does not accept the offer
    expires, so a stalled waiter cannot block the queue. If the resource has no holders or waiters
    left, the job deletes the resource's ZooKeeper node.
    """

    def serve(op: ZooKeeperOperation) -> float | None:
        if wait_queue.hand_over_if_late(shared, op, resource):
            return HANDOVER_CHECK_S
        delete_if_idle(shared, op, resource)
        return None

    delay_s = 0.0 if mode is LockMode.PERMIT else HANDOVER_CHECK_S
    shared.run_in_background(("serve", resource, mode), serve, delay_s=delay_s)


def delete_if_idle(shared: SharedStoreState, op: ZooKeeperOperation, resource: Resource) -> None:
    """Delete a lock's ZooKeeper node if the lock has no holders or waiters.

    ZooKeeper removes such an empty node by itself, but may take minutes to do so.
    """
    path = shared.tree.name(resource)
    (names,) = op.send(GetChildren(path))
    if not isinstance(names, ZooKeeperRefused) and not names[0]:
        with suppress(ZooKeeperRefused):
            op.commit(Delete(path))


def release_in_background(shared: SharedStoreState, request: LockRequest) -> None:
    """Release the lock or queue position of a request whose caller has given up.

    The release runs in a background thread, and is retried until it succeeds or the ZooKeeper
    session ends.
    """

    def release_job(op: ZooKeeperOperation) -> None:
        ReleaseOperation(shared, op, request).run()

    shared.run_in_background(("give up", request.id), release_job)


def force_release(
    shared: SharedStoreState,
    op: ZooKeeperOperation,
    resource: Resource,
    call: str,
    details: dict[str, str],
    *,
    result_ttl_ms: int,
) -> list[int]:
    """Take the lock away from all its holders, and return their fencing tokens.

    `call` is the id of this operation. A retry with the same id within `result_ttl_ms` gets the
    first result.
    """
    marker = shared.tree.result(call)
    while True:
        (result,) = op.send(GetData(marker))
        if not isinstance(result, ZooKeeperRefused):
            return list(parse_result(result[0]).tokens)
        queue = wait_queue.read_queue(shared, op, resource)
        claims = [] if queue is None else wait_queue.read_claims(op, queue, queue.names)
        now_ms = op.now().at_least()
        holders = [each for each in claims if each.record.state is not ClaimState.WAITING]
        expired = [each for each in holders if each.until_ms <= now_ms]
        for each in expired:
            wait_queue.remove_expired(shared, op, resource, each)
        live = [each for each in holders if each not in expired]
        tokens = [each.token for each in live if each.token is not None]

        def steps(
            log: LogHeader, live: Sequence[ClaimNode] = live, tokens: Sequence[int] = tokens
        ) -> Sequence[Step]:
            return (
                create_result(
                    marker, RequestOutcome.FORCE, result_ttl_ms=result_ttl_ms, tokens=tokens
                ),
                *(Delete(each.path, each.stat.version) for each in live),
                *(
                    create_result(
                        shared.tree.result(each.record.id),
                        RequestOutcome.FORCED,
                        result_ttl_ms=each.record.result_ttl_ms,
                    )
                    for each in live
                ),
                *(
                    shared.event_log.event(
                        log,
                        "lock.forced",
                        resource,
                        each.record.id,
                        token=each.token,
                        owner=each.record.owner,
                        **details,
                    )
                    for each in live
                ),
            )

        try:
            shared.event_log.commit(op, steps)
        except ZooKeeperRefused as conflict:
            if conflict.error_code not in ("NodeExists", "NoNode", "BadVersion"):
                raise
            continue
        shared.expire_result_in(call, result_ttl_ms)
        for each in live:
            shared.expire_result_in(each.record.id, each.record.result_ttl_ms)
        serve_soon(shared, resource, LockMode.PERMIT)
        return tokens
