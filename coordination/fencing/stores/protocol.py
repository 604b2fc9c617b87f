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

        With `expected`, write only if it equals the SHA-1 of the stored JSON text (of "" if there
        is no value). A mismatch is recorded as a conflict. With `return_differing`, a mismatch
        records nothing and returns the stored text, which the caller can decrypt and compare. With
        `fence=None`, neither the token nor `expected` is checked.
        """

    def claim(self, name: str, *, fence: int, call: FencedWriteId) -> FencedWriteResult:
        """Store the fencing token `fence` without changing the value, to block earlier lock
        holders.

        The call is rejected if a newer token is already stored.
        """
