"""Builds op ids: the idempotency keys of store calls.

If a store receives the same op id again, it returns the saved result of the first call instead of
repeating the operation.
"""

import hashlib
import re
import secrets
from collections.abc import Sequence

from coordination.exceptions import InvalidArgument
from coordination.kernel.names import name_text
from coordination.kernel.reprs import short_repr

_DERIVED = re.compile(r"[0-9a-f]{24}(-[0-9]+)?")


def new() -> str:
    """Return a random op id, for a call that is only retried by this process."""
    return secrets.token_hex(10)


def derive(
    operation: str, op_id: object, *, queue: str, store: str, receipts: Sequence[str] = ()
) -> str:
    """Hash the caller's idempotency key `op_id` into the op id that is sent to the store.

    Message ids are derived from the hash. The hash includes the queue name, so that message ids
    from two queues cannot collide in a shared outbox or dead-letter queue. It also includes
    `receipts`, so that acking other messages with the same `op_id` counts as a different call.
    Raises InvalidArgument if `op_id` is invalid.
    """
    key = op_id if isinstance(op_id, str) else name_text(op_id)
    if not key:
        raise InvalidArgument(
            f"op_id must be a non-empty str, an int, a UUID or a path, not {short_repr(op_id)}."
        )
    try:
        text = f"{operation}\n{queue}\n{store}\n{key}".encode()
        digest = hashlib.blake2b(text, digest_size=12)
    except UnicodeEncodeError:
        raise InvalidArgument(
            f"op_id must be encodable as UTF-8, not {short_repr(op_id)}."
        ) from None
    for each in receipts:
        digest.update(f"\n{each}".encode())
    return digest.hexdigest()


def for_step(op: str, number: int) -> str:
    """Return the op id of one step of a bulk operation."""
    return f"{op}-{number}"


def is_derived(message_id: str) -> bool:
    """Return whether a message's id comes from a caller's `op_id`, and so may be used again."""
    return _DERIVED.fullmatch(message_id) is not None
