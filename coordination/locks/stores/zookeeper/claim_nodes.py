"""A claim is the ephemeral node of one holder or waiter. This module encodes and interprets claims.

Times are milliseconds on the leader's clock. ZooKeeper has no call that returns the time, but it
timestamps every write. A claim's lifetime counts from the last write to its node, so writing the
node renews it.
"""

import json
from dataclasses import dataclass, replace
from types import MappingProxyType

from coordination.connections.zookeeper.requests import Stat
from coordination.kernel.timestamps import from_us
from coordination.locks.core.types import Claimant, ClaimState, Granted, LockMode, LockRequest

HANDOVER_TTL_MS = 1_500
"""How long a waiter that was handed the lock has to confirm it before being dropped."""
_EPOCH_SIZE = 2**32


@dataclass(frozen=True, slots=True, kw_only=True)
class ClaimRecord:
    """The data in the node of a holder or waiter. It is stored as a JSON list, so the field order
    must not change.
    """

    id: str
    mode: LockMode
    limit: int
    state: ClaimState
    owner: str
    context: str
    metadata: str
    ttl_ms: int
    result_ttl_ms: int
    lasts_ms: int
    """How long the lease or queue position lasts after this record is written."""
    until_ms: int | None = None
    """A fixed expiry time, for updates of the ZooKeeper node that must not extend the lease.

    If None, the lease expires `lasts_ms` after the node's last update.
    """
    epoch: int | None = None
    base: int | None = None
    """The fencing token is this number plus the low 32 bits of the zxid of the write that granted
    the lock (see `event_log`). That same write sets this field.
    """
    token: int | None = None
    since_ms: int | None = None
    """When the lock was granted, or None if that time is not saved in this record yet.

    ZooKeeper assigns the time of the granting write, so only the next write can save it here. Until
    then, the time comes from the node's metadata (Stat). The same holds for `token`.
    """
    revoked_at_ms: int | None = None
    index: int = 0
    """For a barrier: the index of this caller among the callers that passed the barrier together.
    """

    def packed(self) -> bytes:
        """Encode the record as node data."""
        values = (getattr(self, field) for field in _FIELDS)
        return json.dumps(list(values), separators=(",", ":")).encode()


_FIELDS = tuple(ClaimRecord.__dataclass_fields__)


def decode_record(data: bytes) -> ClaimRecord:
    """Decode the data in the node of a holder or waiter."""
    fields = dict(zip(_FIELDS, json.loads(data), strict=True))
    fields["mode"] = LockMode(fields["mode"])
    fields["state"] = ClaimState(fields["state"])
    return ClaimRecord(**fields)


def waiter_record(request: LockRequest, *, waiter_ttl_ms: int) -> ClaimRecord:
    """Return the data to store in the ZooKeeper node of a new lock waiter."""
    return ClaimRecord(
        id=request.id,
        mode=request.mode,
        limit=request.limit,
        state=ClaimState.WAITING,
        owner=request.owner,
        context=request.context,
        metadata=request.metadata,
        ttl_ms=request.ttl_ms,
        result_ttl_ms=request.result_ttl_ms,
        lasts_ms=waiter_ttl_ms,
    )


@dataclass(frozen=True, slots=True)
class ClaimNode:
    """A snapshot of the ephemeral node of one holder or waiter."""

    path: str
    record: ClaimRecord
    stat: Stat

    @property
    def until_ms(self) -> int:
        """When the lease or queue position expires unless the node is written again."""
        until_ms = self.record.until_ms
        return self.stat.mtime_ms + self.record.lasts_ms if until_ms is None else until_ms

    @property
    def since_ms(self) -> int:
        """When the request was granted, or when it started waiting."""
        if self.record.since_ms is not None:
            return self.record.since_ms
        granting = self.record.state is ClaimState.HELD
        return self.stat.mtime_ms if granting else self.stat.ctime_ms

    @property
    def token(self) -> int | None:
        """The fencing token, or None if the request is not granted.

        A token is a base number plus the ZooKeeper leader's transaction counter, and each new
        leader needs a new base (see `event_log`). The token is therefore also None if the grant was
        written after a leader election but before the new base was set.
        """
        record = self.record
        if record.token is not None or record.base is None:
            return record.token
        return token_of(self.stat.mzxid, epoch=record.epoch, base=record.base)

    def completed_record(self) -> ClaimRecord:
        """Return the node's data with the fencing token and the grant time filled in.

        Both are derived from the node's ZooKeeper Stat, so they must be saved before the next write
        to the node changes that Stat.
        """
        if self.record.state is not ClaimState.HELD:
            return self.record
        return replace(self.record, token=self.token, since_ms=self.since_ms)

    def held(self, *, now_ms: int) -> Granted:
        """Return this holder's lease as the `Granted` result of an acquire or a renewal."""
        assert self.token is not None
        revoked_ms = self.record.revoked_at_ms
        return Granted(
            token=self.token,
            since_us=self.since_ms * 1000,
            until_us=self.until_ms * 1000,
            now_us=now_ms * 1000,
            revoked_at_us=None if revoked_ms is None else revoked_ms * 1000,
            index=self.record.index,
        )

    def to_claimant(self, state: ClaimState) -> Claimant:
        """Describe this node's lock holder or waiter as the `Claimant` that `info()` lists."""
        record = self.record
        revoked_ms = record.revoked_at_ms
        return Claimant(
            id=record.id,
            mode=record.mode,
            limit=record.limit,
            state=state,
            owner=record.owner,
            token=self.token,
            since=from_us(self.since_ms * 1000),
            until=from_us(self.until_ms * 1000),
            context=record.context,
            metadata=MappingProxyType(json.loads(record.metadata)),
            revoked_at=None if revoked_ms is None else from_us(revoked_ms * 1000),
        )


def epoch_of(zxid: int) -> int:
    """Return the high 32 bits of a zxid: the epoch, which increases with each leader election."""
    return zxid // _EPOCH_SIZE


def counter_of(zxid: int) -> int:
    """Return the low 32 bits of a zxid, which count the transactions of one ZooKeeper leader."""
    return zxid % _EPOCH_SIZE


def token_of(zxid: int, *, epoch: int | None, base: int) -> int | None:
    """Compute the fencing token of a lock that was granted by the ZooKeeper transaction `zxid`.

    The token is `base` plus the zxid's low 32 bits. Each ZooKeeper leader needs its own `base`, so
    return None if the transaction is not from the leader whose term is `epoch`.
    """
    return base + counter_of(zxid) if epoch_of(zxid) == epoch else None
