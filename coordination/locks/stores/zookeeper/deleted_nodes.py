"""Records an event when a holder's node was deleted outside Concord.

To an observer, such a node looks like that of a session that has ended. Only the holder's process
knows that its session is still alive.
"""

from coordination.connections.zookeeper.errors import ZooKeeperRefused
from coordination.connections.zookeeper.requests import GetData
from coordination.locks.core.events import NODE_DELETED
from coordination.locks.core.types import ClaimState
from coordination.locks.stores.zookeeper.request_sender import ZooKeeperOperation
from coordination.locks.stores.zookeeper.result_nodes import RequestOutcome, parse_result
from coordination.locks.stores.zookeeper.shared_state import OwnClaim, SharedStoreState
from coordination.runtime import clock

CHECK_EVERY_S = 10.0
"""How long a holder's node may go without a renewal before its process checks that it exists."""
BATCH = 100


def check_quiet_holders(shared: SharedStoreState, op: ZooKeeperOperation) -> None:
    """Check some nodes of this process's holders that it has not seen for `CHECK_EVERY_S`."""
    now = clock.monotonic()
    if quiet := shared.holders_seen_before(now - CHECK_EVERY_S)[:BATCH]:
        replies = op.send(*(GetData(each.claim.path) for each in quiet))
        for own_claim, reply in zip(quiet, replies, strict=True):
            own_claim.seen_at = now
            if isinstance(reply, ZooKeeperRefused):
                report_if_deleted(shared, own_claim)


def report_if_deleted(shared: SharedStoreState, own_claim: OwnClaim | None) -> None:
    """Find out in the background why a holder's node is gone, and record it if nothing says why."""
    if own_claim is None or own_claim.is_gone:
        return
    claim, resource, record = own_claim.claim, own_claim.resource, own_claim.claim.record
    if record.state is not ClaimState.HELD:
        return
    own_claim.is_gone = True

    def report(op: ZooKeeperOperation) -> None:
        node, result = op.send(GetData(claim.path), GetData(shared.tree.result(record.id)))
        outcome = None if isinstance(result, ZooKeeperRefused) else parse_result(result[0]).outcome
        if (
            isinstance(node, ZooKeeperRefused)
            and outcome not in (RequestOutcome.RELEASED, RequestOutcome.FORCED)
            and claim.stat.owner == shared.store.session
            and claim.until_ms > op.now().at_most()
        ):
            fields = {"token": claim.token, "owner": record.owner, "reason": NODE_DELETED}
            event = shared.event_log.event
            shared.event_log.commit(
                op, lambda log: (event(log, "lock.expired", resource, record.id, **fields),)
            )

    shared.run_in_background(("report a deleted node", claim.path), report)
