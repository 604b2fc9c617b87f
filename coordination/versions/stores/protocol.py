"""The interface of a store for the named, versioned values that `optimistic()` updates."""

from contextlib import AbstractContextManager
from typing import Protocol

from coordination.versions.core.types import VersionSnapshot


class VersionStore(Protocol):
    """The interface of a store for the named, versioned values that `optimistic()` updates.

    Every method returns or raises within the store's deadline. It may raise StoreUnavailable
    (nothing was changed) or OutcomeUnknown.
    """

    alias: str

    def block(self) -> AbstractContextManager[None]:
        """Return the context manager that wraps one attempt. For a database, this is a transaction.

        On exit it raises `AttemptConflict` if the store detects a conflict, and OutcomeUnknown if
        the commit gets no reply.
        """

    def may_see_newer(self) -> bool:
        """Return whether a retry after a conflict could read the other writer's changes.

        Call this inside the context manager that `block()` returns.
        """

    def read(self, name: str) -> VersionSnapshot:
        """Return the current value and version."""

    def write(self, name: str, snapshot: VersionSnapshot, value: str, *, call: str) -> bool:
        """Store `value` as the next version, unless another writer has changed it since `snapshot`.

        Return whether the value was stored. `call` is a unique id of this write, with which a store
        can recognize a retry.
        """

    def is_unchanged(self, name: str, snapshot: VersionSnapshot) -> bool:
        """Return whether the value still matches `snapshot`."""

    def is_conflict(self, error: BaseException) -> bool:
        """Return whether an error from the caller's `with` block is a retryable conflict."""
