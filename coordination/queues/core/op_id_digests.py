"""Hashes (digests) that detect an op id (idempotency key) reused for different messages.

A store saves the result of each publish call under the call's op id, and appends the hash of the
messages. If the caller passed no op id, Concord generates a random one. That id cannot be reused,
so the call needs no hash.
"""

import hashlib
import json
from collections.abc import Sequence

from coordination.exceptions import InvalidArgument
from coordination.queues.core.types import OutgoingMessage

_FIELDS = tuple(
    (name, OutgoingMessage._field_defaults.get(name))
    for name in OutgoingMessage._fields
    if name != "id"
)


def digest_of(batch: Sequence[OutgoingMessage]) -> str:
    """Return a hash of a batch's messages, used to detect an op id reused for other messages.

    Message ids are left out of the hash, because they derive from the op id.
    """
    # Omit default values, so that adding an option later does not change existing digests. The JSON
    # in the fields is already canonical.
    fields = [
        {name: value for name, default in _FIELDS if (value := getattr(each, name)) != default}
        for each in batch
    ]
    return hashlib.blake2b(json.dumps(fields).encode(), digest_size=12).hexdigest()


def result_suffix(digest: str) -> str:
    """Return a newline followed by `digest`, or '' if `digest` is empty.

    `digest` is the hash of a publish call's messages. A store appends the returned text to the
    result that it saves for that call, so that it can tell whether a retry has the same messages.
    """
    return f"\n{digest}" if digest else ""


def check_result(saved: str, digest: str, *, queue: str, store: str) -> str:
    """Return a publish call's saved result without the digest (message hash) appended to it.

    Raises InvalidArgument if the saved digest does not match `digest`, which means that the op id
    was reused for different messages. A prefix counts as a match, because a store may shorten the
    digest to save memory. The check is skipped if either digest is empty, for example because the
    call was not a retry and the store left the digest out of its reply.
    """
    result, _, saved_digest = saved.partition("\n")
    if digest and not digest.startswith(saved_digest):
        raise op_id_reused(queue=queue, store=store)
    return result


def op_id_reused(*, queue: str, store: str) -> InvalidArgument:
    """Build the error for an op id that was reused for different messages."""
    return InvalidArgument(
        f"Queue {queue!r}: this op_id was already used to publish different messages or options, "
        "so nothing was published. Use a new op_id.",
        name=queue,
        store=store,
    )
