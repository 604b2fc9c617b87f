"""The interface of a store for optimistic values."""

from contextlib import AbstractContextManager
from typing import Protocol

from coordination.versions.core.types import VersionSnapshot


class VersionStore(Protocol):
    """The named, versioned values of one store alias.

    Every method may raise StoreUnavailable (not applied) or OutcomeUnknown, within the store's
    deadline.
    """

    alias: str

    def block(self) -> AbstractContextManager[None]:
        """Return the context manager that wraps one attempt. For a database, this is a transaction.

        On exit it raises `AttemptConflict` if the store detects a conflict, and OutcomeUnknown if
        the commit gets no reply.
        """

    def may_see_newer(self) -> bool:
        """Return whether a retry could see other writers' changes. Call it inside `block`."""

    def read(self, name: str) -> VersionSnapshot:
        """Return the current value and version."""

    def write(self, name: str, snapshot: VersionSnapshot, value: str, *, call: str) -> bool:
        """Write the next version if the value still matches `snapshot`. Return whether it did."""

    def is_unchanged(self, name: str, snapshot: VersionSnapshot) -> bool:
        """Return whether the value still matches `snapshot`."""

    def is_conflict(self, error: BaseException) -> bool:
        """Return whether an error from the caller's `with` block is a retryable conflict."""
