"""The error for a queue operation that the queue's store does not support."""

from coordination.exceptions import NotSupportedByStore
from coordination.queues.core.types import Capability

_OPERATIONS = {
    Capability.EXTEND: "extending the lease of a message",
    Capability.PEEK: "reading messages without delivering them",
    Capability.MOVE: "moving messages to another queue",
    Capability.PICK: "moving or deleting single messages",
    Capability.PAUSE: "pausing a queue",
}


def unsupported(capability: Capability, *, queue: str, store: str) -> NotSupportedByStore:
    """Return the error that says that the store with alias `store` lacks `capability`."""
    operation = _OPERATIONS.get(capability, capability.value)
    return NotSupportedByStore(
        f"Queue {queue!r} is on store {store!r}, which does not support {operation}. To use this "
        "operation, put the queue on a store that supports it, such as a database store.",
        name=queue,
        store=store,
    )
