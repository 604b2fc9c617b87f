"""The value types of optimistic concurrency. Does no I/O."""

from dataclasses import dataclass

VALUE_BYTES_MAX = 256 * 1024


@dataclass(frozen=True, slots=True, kw_only=True)
class VersionSnapshot:
    """A versioned value and its version number, as read at the start of an update attempt."""

    version: int
    """The number of writes to the value so far; 0 if it was never written."""
    value: str
    """The value as stored: JSON text, which may be encrypted."""
    writer: str = ""
    """The id of the call that wrote this version.

    If Redis loses data, a version number can be reused. This id tells the two writes apart.
    """


ABSENT = VersionSnapshot(version=0, value="null")


class AttemptConflict(Exception):
    """The value changed after the attempt read it. Only the retry loop catches this."""


def optimistic_context(name: str) -> str:
    """Return the encryption context of the `optimistic()` value called `name`.

    Decryption needs the same context, so a ciphertext copied to another name cannot be read.
    """
    return f"optimistic:{name}"
