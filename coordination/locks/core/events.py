"""The event that a lock store records for each state change."""

from dataclasses import dataclass
from functools import lru_cache
from typing import Any

from coordination.kernel.events import parse_event_data
from coordination.kernel.timestamps import checked_us
from coordination.locks.core.types import Resource, ResourceKind

SESSION_BOUND = "session_bound"
"""The key in a grant or snapshot that is true if holders vanish when their session ends."""
SESSION_ENDED = "session ended"
"""The `reason` of the event that is recorded afterwards for such a holder."""
NODE_DELETED = "node deleted"
"""The `reason` that a holder records if its node is gone although its session has not ended."""

TIMED_OUT = "wait timed out"
"""The `reason` of a ``lock.gave_up`` event whose waiter reached a time limit."""


@dataclass(slots=True)
class LockEvent:
    """One state change, such as a grant or release, of a lock, semaphore, election or barrier."""

    what: str
    """The event type: ``lock.granted``, ``lock.handed``, ``lock.waiting``, ``lock.renewed``,
    ``lock.released``, ``lock.expired``, ``lock.gave_up``, ``lock.forced``, ``lock.revoke_asked`` or
    ``lock.release_refused``. All kinds of resource use these. ``lock.tokens_raised`` applies to the
    whole store and has the resource name ``*``.
    """
    resource: Resource
    at_us: int
    """The time of the change, by the store's clock."""
    node: str
    """The name of the service (`COORDINATION["NODE"]`) whose call caused the change."""
    id: str
    """The id of the affected request."""
    token: int
    """The request's fencing token, or 0 if it had none."""
    data: dict[str, Any]


def parse_packed(packed: str, *, stamp: int) -> LockEvent:
    """Parse a lock event that `emit` in prelude.lua wrote to a Redis stream.

    `stamp` comes from the stream entry's id. It is used as the fencing token if the event's token
    field is empty, as it is for a grant. Raises ValueError or OverflowError.
    """
    what, kind, name, at, node, id_, token, data = packed.split("\n", 7)
    return LockEvent(
        what,
        _resource(kind, name),
        checked_us(int(at)),
        node,
        id_,
        int(token) if token else stamp,
        parse_event_data(data),
    )


@lru_cache(maxsize=4_096)
def _resource(kind: str, name: str) -> Resource:
    return Resource(ResourceKind(kind), name)
