"""Data classes for reading and writing fenced values. They do no I/O.

A fenced value rejects a write whose lock's fencing token is older than that of the last write.
"""

from dataclasses import dataclass
from typing import Any, NamedTuple


@dataclass(frozen=True, slots=True, kw_only=True)
class FencedReading:
    """A fenced value and the newest token that wrote it."""

    value: Any
    """The stored value, or None if it was never written or has been deleted."""
    token: int
    """The newest fencing token that wrote the value, or 0 if there is none."""


@dataclass(frozen=True, slots=True, kw_only=True)
class FencedWriteResult:
    """The result of a write to a fenced value.

    The store rejects the write if its fencing token is stale, or if the value changed after the
    caller read it.
    """

    current_token: int
    """The fencing token that is stored with the value after the write was applied or rejected."""
    refused: bool
    changed: bool = False
    """Whether the write was rejected because the value changed after the caller read it."""
    differing: str | None = None
    """The stored text, if it is not the expected one and the caller has to compare the values."""


@dataclass(frozen=True, slots=True, kw_only=True)
class FencedWriteId:
    """The idempotency key of a write to a fenced value. A retry gets the first write's result."""

    id: str
    result_ttl_ms: int
    """How long the store keeps this write's result, so that a retry gets the same result."""


class ValueDigest(NamedTuple):
    """The SHA-1 hashes of a fenced value's stored text and of its plaintext JSON.

    The two hashes differ only if the value is encrypted.
    """

    stored: str
    """The hash of the stored text, which Redis can compare. Each encryption gives another one."""
    clear: str
    """The hash of the value's JSON."""


def fenced_context(name: str) -> str:
    """Return the encryption context (associated data) for the fenced value `name`.

    Decryption needs the same context, so a ciphertext copied to another name cannot be read.
    """
    return f"fenced:{name}"
