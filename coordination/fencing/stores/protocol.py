"""Defines the storage interface for values that reject writes with an outdated fencing token."""

from typing import Protocol

from coordination.fencing.core.types import FencedWriteId, FencedWriteResult


class FencedValueStore(Protocol):
    """The interface of a store for fenced values: JSON values that reject stale fencing tokens.

    Every method finishes within the store's deadline, and may raise StoreUnavailable (not applied)
    or OutcomeUnknown. Writes are idempotent: if a reply is lost, the write is retried with the same
    `call` id and gets the first attempt's result.
    """

    alias: str

    def read(self, name: str) -> tuple[str | None, int]:
        """Return the JSON text (None if there is none) and the token that wrote it (0 if none)."""

    def write(
        self,
        name: str,
        value: str | None,
        *,
        fence: int | None,
        call: FencedWriteId,
        expected: str | None = None,
        return_differing: bool = False,
    ) -> FencedWriteResult:
        """Write the value (None deletes it), unless the stored token is newer than `fence`.

        `expected` makes the write a compare-and-set. It is the SHA-1 of the JSON text that the
        caller expects to replace, or of "" for no value. On a mismatch, the store keeps its value
        and records a conflict event. With `return_differing`, the store records nothing and returns
        its text instead, so that the caller can decrypt and compare that text.

        With `fence=None`, neither the token nor `expected` is checked.
        """

    def claim(self, name: str, *, fence: int, call: FencedWriteId) -> FencedWriteResult:
        """Store the fencing token `fence` without changing the value, to block earlier lock
        holders.

        The call is rejected if a newer token is already stored.
        """
