"""Renews the leases of ZooKeeper locks, and marks leases as revoked."""

from collections.abc import Sequence
from dataclasses import replace

from coordination.connections.zookeeper.errors import ZooKeeperRefused
from coordination.connections.zookeeper.requests import GetData, SetData, Stat, Step
from coordination.exceptions import CoordinationError, OutcomeUnknown, StoreUnavailable
from coordination.locks.core.types import ClaimState, Granted, LockRequest, Resource
from coordination.locks.stores.zookeeper import wait_queue
from coordination.locks.stores.zookeeper.claim_nodes import ClaimNode, ClaimRecord, decode_record
from coordination.locks.stores.zookeeper.deleted_nodes import report_if_deleted
from coordination.locks.stores.zookeeper.event_log import LogHeader
from coordination.locks.stores.zookeeper.request_sender import ZooKeeperOperation
from coordination.locks.stores.zookeeper.shared_state import SharedStoreState

RenewResult = Granted | CoordinationError | None


class RenewOperation:
    """One call of `renew()`, which renews a batch of leases in ZooKeeper.

    It takes one round trip, or more if another client changed a holder's node in the meantime.
    """

    def __init__(self, shared: SharedStoreState, op: ZooKeeperOperation) -> None:
        self._shared = shared
        self._op = op

    def renew(self, requests: Sequence[LockRequest]) -> list[RenewResult]:
        """Renew the lease of each request, and return the results in the same order.

        A result is None if the lease was lost. Raises StoreUnavailable or OutcomeUnknown if
        ZooKeeper fails before any of the requests has a result.
        """
        outcomes: dict[int, RenewResult] = {}
        claims = {at: self._claim(request) for at, request in enumerate(requests)}
        while len(outcomes) < len(requests):
            writes: dict[int, tuple[ClaimNode, ClaimRecord]] = {}
            for at, claim in claims.items():
                if at in outcomes:
                    continue
                if (
                    claim is None
                    or claim.record.state is not ClaimState.HELD
                    or self._is_expired(claim)
                ):
                    self._drop_claim(requests[at], claim)
                    outcomes[at] = None
                elif self._is_revoked(claim):
                    outcomes[at] = claim.held(now_ms=self._op.now().at_most())
                else:
                    writes[at] = (claim, self._renewed_record(claim, requests[at]))
            if writes:
                self._write(requests, writes, outcomes, claims)
        return [outcomes[at] for at in range(len(requests))]

    def _write(
        self,
        requests: Sequence[LockRequest],
        writes: dict[int, tuple[ClaimNode, ClaimRecord]],
        outcomes: dict[int, RenewResult],
        claims: dict[int, ClaimNode | None],
    ) -> None:
        def change(at: int) -> _RenewalSteps:
            return _RenewalSteps(self._shared, requests[at].resource, *writes[at])

        order = list(writes)
        try:
            results = self._shared.event_log.commit_each(self._op, [change(at) for at in order])
        except (StoreUnavailable, OutcomeUnknown) as error:
            if not outcomes:
                raise
            outcomes.update(dict.fromkeys(order, error))
            return
        for at, result in zip(order, results, strict=True):
            claim, record = writes[at]
            if result is None:
                continue
            if isinstance(result, ZooKeeperRefused):
                # The claim was deleted, revoked, or renewed by an earlier write whose reply was
                # lost.
                claims[at] = current = self._reread(claim)
                if current is None:
                    report_if_deleted(self._shared, self._shared.own_claim(claim.record.id))
                elif current.until_ms > claim.until_ms:
                    self._shared.cache_claim(requests[at].resource, current).reported = True
                    outcomes[at] = current.held(now_ms=self._op.now().at_most())
                continue
            stat: Stat = result[0]
            renewed = ClaimNode(claim.path, record, stat)
            self._shared.cache_claim(requests[at].resource, renewed).reported = True
            outcomes[at] = renewed.held(now_ms=stat.mtime_ms)

    def _claim(self, request: LockRequest) -> ClaimNode | None:
        own_claim = self._shared.own_claim(request.id)
        if own_claim is not None:
            return own_claim.claim
        return wait_queue.find_claim(self._shared, self._op, request.resource, request.id)

    def _reread(self, claim: ClaimNode) -> ClaimNode | None:
        (reply,) = self._op.send(GetData(claim.path))
        if isinstance(reply, ZooKeeperRefused):
            return None
        return ClaimNode(claim.path, decode_record(reply[0]), reply[1])

    def _is_expired(self, claim: ClaimNode) -> bool:
        return claim.until_ms <= self._op.now().at_least()

    def _is_revoked(self, claim: ClaimNode) -> bool:
        revoked_ms = claim.record.revoked_at_ms
        return revoked_ms is not None and self._op.now().at_least() >= revoked_ms

    def _drop_claim(self, request: LockRequest, claim: ClaimNode | None) -> None:
        # Read the node again, because the cached claim may be out of date.
        current = None if claim is None else self._reread(claim)
        if current is not None and self._is_expired(current):
            wait_queue.remove_expired(self._shared, self._op, request.resource, current)
        self._shared.drop_claim(request.id)

    def _renewed_record(self, claim: ClaimNode, request: LockRequest) -> ClaimRecord:
        record = replace(claim.completed_record(), lasts_ms=request.ttl_ms, until_ms=None)
        if record.revoked_at_ms is None:
            return record
        # Never shorten a lease, because the holder may not receive this reply.
        ends_ms = min(self._op.now().at_least() + request.ttl_ms, record.revoked_at_ms)
        return replace(record, until_ms=max(claim.until_ms, ends_ms))


class _RenewalSteps:
    """Builds the multi() steps of one renewal: rewrite the holder's node and record the event."""

    def __init__(
        self, shared: SharedStoreState, resource: Resource, claim: ClaimNode, record: ClaimRecord
    ) -> None:
        self._shared = shared
        self._resource = resource
        self._claim = claim
        self._record = record

    def __call__(self, log: LogHeader) -> Sequence[Step]:
        record = self._record
        ends = {"lasts_ms": record.lasts_ms}
        if record.until_ms is not None:
            ends = {"until": record.until_ms * 1000}
        return (
            SetData(self._claim.path, record.packed(), self._claim.stat.version),
            self._shared.event_log.event(
                log, "lock.renewed", self._resource, record.id, token=record.token, **ends
            ),
        )


def request_revoke(
    shared: SharedStoreState,
    op: ZooKeeperOperation,
    resource: Resource,
    *,
    grace_ms: int,
    details: dict[str, str],
) -> int:
    """Ask all holders of a resource to release it, and return how many there are."""
    while True:
        queue = wait_queue.read_queue(shared, op, resource)
        claims = [] if queue is None else wait_queue.read_claims(op, queue, queue.names)
        now_ms = op.now().at_least()
        at_ms = now_ms + grace_ms
        holders = [
            each
            for each in claims
            if each.record.state is not ClaimState.WAITING and each.until_ms > now_ms
        ]
        if not holders:
            return 0

        def steps(
            log: LogHeader, holders: Sequence[ClaimNode] = holders, at_ms: int = at_ms
        ) -> Sequence[Step]:
            return (
                *(
                    SetData(each.path, _revoked_record(each, at_ms), each.stat.version)
                    for each in holders
                ),
                *(
                    shared.event_log.event(
                        log,
                        "lock.revoke_asked",
                        resource,
                        each.record.id,
                        token=each.token,
                        owner=each.record.owner,
                        at_latest=at_ms * 1000,
                        **details,
                    )
                    for each in holders
                ),
            )

        try:
            shared.event_log.commit(op, steps)
        except ZooKeeperRefused as conflict:
            if conflict.error_code not in ("NoNode", "BadVersion"):
                raise
            continue
        return len(holders)


def _revoked_record(claim: ClaimNode, at_ms: int) -> bytes:
    # Set a fixed expiry, so that this write does not extend the lease.
    return replace(claim.completed_record(), revoked_at_ms=at_ms, until_ms=claim.until_ms).packed()
