"""Signs and verifies messages between processes that share a secret and a broker.

Celery's own `auth` serializer signs only the body. It does not protect the headers, which name the
task to run, and it does not stop replays. Here one JSON text (the envelope) holds the task, the
receiver, the validity period and the arguments. An HMAC-SHA256 (RFC 2104) covers the sender, the
key id and that text. The text is signed exactly as it is sent, so no canonical JSON is needed.

An envelope can be delivered twice, because the broker redelivers messages, so every task that takes
envelopes is idempotent. The records that make a task idempotent are eventually pruned, so envelopes
have an expiry time.
"""

import hashlib
import hmac
import json
from collections.abc import Collection, Mapping
from dataclasses import dataclass
from typing import Any

from coordination.exceptions import BadSignature
from coordination.kernel.json_values import INTEGER_MAX
from coordination.kernel.reprs import short_repr

TEXT_BYTES_MAX = 8 * 1024 * 1024
SECRET_CHARS_MIN = 32
SKEW_MS_MAX = 300_000
"""The largest allowed difference between the clocks of two services."""
_VERSION = 1
_FIELD_TYPES: Mapping[str, type] = {
    **dict.fromkeys(("task", "to", "nonce"), str),
    **dict.fromkeys(("issued", "expires"), int),
    "arguments": dict,
}

Keys = Mapping[str, str]
"""Signing secrets by key id.

Messages are signed with the first secret. A signature made with any of them is accepted, so that
secrets can be rotated.
"""


@dataclass(frozen=True, slots=True, kw_only=True)
class Envelope:
    """A message from one service to another."""

    task: str
    """The name of the only Celery task that may accept the message."""
    sender: str
    receiver: str
    """The node name of the receiving service. `sender` is that of the sending service."""
    nonce: str
    """An id that is unique to this message, for finding it in the logs of both services."""
    issued_ms: int
    expires_ms: int
    """When the message expires, in milliseconds since 1970 on the sender's clock."""
    arguments: Mapping[str, Any]


def seal(envelope: Envelope, keys: Keys) -> dict[str, str]:
    """Sign an envelope with the first of the signing `keys`, and return the message to send."""
    key = next(iter(keys))
    text = json.dumps(
        {
            "version": _VERSION,
            "task": envelope.task,
            "to": envelope.receiver,
            "nonce": envelope.nonce,
            "issued": envelope.issued_ms,
            "expires": envelope.expires_ms,
            "arguments": dict(envelope.arguments),
        },
        separators=(",", ":"),
        allow_nan=False,
    )
    mac = _mac(keys[key], envelope.sender, key, text)
    return {"from": envelope.sender, "key": key, "text": text, "mac": mac}


def sender_of(message: object) -> str:
    """Return the unverified sender of a signed message, so that the caller can look up its keys.

    Raises BadSignature if the message does not have the format that `seal` produces.
    """
    parts = {"from", "key", "text", "mac"}
    if not isinstance(message, dict) or set(message) != parts:
        raise BadSignature(
            f"a signed message must have exactly the keys {', '.join(sorted(parts))}."
        )
    if not all(isinstance(part, str) for part in message.values()):
        raise BadSignature("the values of a signed message must be str.")
    if len(message["text"]) > TEXT_BYTES_MAX:
        raise BadSignature(f"a signed message may have at most {TEXT_BYTES_MAX} characters.")
    return str(message["from"])


def unseal(
    message: Mapping[str, str],
    keys: Keys,
    *,
    task: str,
    receiver: str,
    other_receivers: Collection[str] = (),
    now_ms: int | None,
) -> Envelope:
    """Verify a signed message with its sender's `keys`, and return the envelope that it contains.

    Args:
        task: the task that is actually running, whatever the message's header says.
        receiver: this node's name.
        other_receivers: further nodes whose messages this process serves.
        now_ms: the current time since the epoch, or None if the message does not expire.

    Raises:
        BadSignature: no key signed the message, it is malformed or for another task or node, it
            has expired, or the sender's clock is too far ahead.
    """
    sender, key, text = message["from"], message["key"], message["text"]
    # An unknown key takes as long as a wrong signature.
    expected = _mac(keys.get(key, ""), sender, key, text)
    matches = hmac.compare_digest(expected.encode(), message["mac"].encode(errors="replace"))
    if not matches or key not in keys:
        raise BadSignature(
            f"a message from {short_repr(sender, 40)} is not signed by a key of that node. Check "
            "that the sender and this project are configured with the same signing key."
        )
    envelope = read_unverified(message)
    if envelope.receiver in other_receivers:
        receiver = envelope.receiver
    if problem := _find_problem(envelope, task=task, receiver=receiver, now_ms=now_ms):
        raise BadSignature(f"message {short_repr(envelope.nonce, 40)} from {sender!r} {problem}.")
    return envelope


def read_unverified(message: Mapping[str, str]) -> Envelope:
    """Return the envelope in a signed message, without checking the signature.

    Call `sender_of` first, which checks that `message` has the required fields. Raises BadSignature
    if `message["text"]` is malformed or uses an unsupported version of the envelope format.
    """
    subject = f"a message from {short_repr(message['from'], 40)}"
    try:
        fields = json.loads(message["text"])
    except ValueError, RecursionError:
        fields = None
    if not isinstance(fields, dict):
        raise BadSignature(f"the text of {subject} must be a JSON object.")
    if (version := fields.get("version")) != _VERSION:
        raise BadSignature(
            f"{subject} has version {short_repr(version, 20)} of the signed message format, "
            f"but only version {_VERSION} is supported."
        )
    for field, kind in _FIELD_TYPES.items():
        value = fields.get(field)
        if type(value) is not kind:
            raise BadSignature(f"{subject} needs the field {field!r}, of type {kind.__name__}.")
        if isinstance(value, int) and not 0 <= value <= INTEGER_MAX:
            raise BadSignature(f"the field {field!r} of {subject} must be milliseconds since 1970.")
    return Envelope(
        task=fields["task"],
        sender=message["from"],
        receiver=fields["to"],
        nonce=fields["nonce"],
        issued_ms=fields["issued"],
        expires_ms=fields["expires"],
        arguments=fields["arguments"],
    )


def _find_problem(envelope: Envelope, *, task: str, receiver: str, now_ms: int | None) -> str:
    """Return why a correctly signed envelope must be rejected, or "" if it is valid."""
    if envelope.task != task:
        return f"is for task {envelope.task}, not for {task}"
    if envelope.receiver != receiver:
        return f"is for node {envelope.receiver!r}, not for {receiver!r}"
    if now_ms is None:
        return ""
    if now_ms > envelope.expires_ms:
        return f"expired {(now_ms - envelope.expires_ms) / 1000:.0f} s ago"
    if envelope.issued_ms > now_ms + SKEW_MS_MAX:
        return (
            f"is dated {(envelope.issued_ms - now_ms) / 1000:.0f} s in the future; synchronize "
            "the clocks of both services"
        )
    return ""


def _mac(secret: str, sender: str, key: str, text: str) -> str:
    # Node names and key ids contain no line feed, so the three parts are unambiguous.
    signed = f"{sender}\n{key}\n{text}"
    data = signed.encode(errors="surrogatepass")
    return hmac.new(secret.encode(), data, hashlib.sha256).hexdigest()
