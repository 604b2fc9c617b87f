"""Encodes and decodes the ZooKeeper nodes that record lock events, one node per event.

An event's time, and a grant's fencing token and expiry, are known only after the node is written.
They are therefore derived from the node's Stat (ZooKeeper's metadata about the node).
"""

import json
from collections.abc import Mapping
from dataclasses import dataclass
from datetime import datetime
from typing import Any

from coordination.connections.zookeeper.requests import Stat
from coordination.kernel.timestamps import from_us
from coordination.locks.core.types import Resource, ResourceKind
from coordination.locks.stores.zookeeper.claim_nodes import token_of


@dataclass(frozen=True, slots=True, kw_only=True)
class LockLogEvent:
    """One lock event, such as a grant or release, and its position in ZooKeeper's event log."""

    position: int
    kind: str
    resource: Resource
    id: str
    at: datetime
    node: str
    token: int | None
    """The fencing token, or None if the event has none. It is also None for a grant written just
    after a ZooKeeper leader election, which is written again to get a token.
    """
    fields: Mapping[str, Any]


def encode_event(kind: str, resource: Resource, id_: str, /, *, node: str, **fields: Any) -> bytes:
    """Encode a lock event as the bytes to store in a ZooKeeper node."""
    event = {"kind": kind, "of": resource.kind, "name": resource.name, "id": id_, "node": node}
    return json.dumps(event | fields, separators=(",", ":")).encode()


def decode_event(position: int, data: bytes, stat: Stat) -> LockLogEvent:
    """Decode the lock event that is stored in a ZooKeeper node."""
    fields = json.loads(data)
    token, epoch, base = (fields.pop(each, None) for each in ("token", "epoch", "base"))
    if base is not None:
        token = token_of(stat.czxid, epoch=epoch, base=base)
    if (lasts_ms := fields.pop("lasts_ms", None)) is not None:
        fields["until"] = (stat.ctime_ms + lasts_ms) * 1000
    return LockLogEvent(
        position=position,
        kind=fields.pop("kind"),
        resource=Resource(ResourceKind(fields.pop("of")), fields.pop("name")),
        id=fields.pop("id"),
        at=from_us(stat.ctime_ms * 1000),
        node=fields.pop("node"),
        token=token,
        fields=fields,
    )


def try_decode_event(position: int, data: bytes, stat: Stat) -> LockLogEvent | None:
    """Decode an event node, or return None if it is malformed or from a newer version of
    Concord.
    """
    try:
        return decode_event(position, data, stat)
    except ValueError, OverflowError, TypeError, KeyError, AttributeError:
        return None
