"""The interface of a counter store.

Every change is atomic, and a retry with the same change id is not applied twice.
"""

from collections.abc import Callable, Sequence
from typing import Protocol

from coordination.counters.core.types import (
    ChangeResult,
    CounterChange,
    CounterHistoryEntry,
    CounterReading,
    CounterRules,
)
from coordination.exceptions import CoordinationError
from coordination.kernel.capacity_holds import ActiveHold, HoldState


class StoredCounter(Protocol):
    """One counter in its store.

    Every method may raise StoreUnavailable (not applied) or OutcomeUnknown, within the store's
    deadline. A change that writes emits an event in the same atomic step. Other calls emit none.
    """

    def read(self) -> CounterReading:
        """Return the value and version. The shards of a counter are summed in one snapshot."""

    def change(self, change: CounterChange) -> ChangeResult:
        """Apply the change to the counter, and return the result.

        The same atomic step reads and saves the counter's bounds, as `core.bounds` decides.

        If `change.id` was used before, apply nothing and return the stored result of that first
        call.
        """

    def change_many(
        self, changes: Sequence[CounterChange]
    ) -> list[ChangeResult | CoordinationError]:
        """Apply the changes independently and in order, in one round trip if the store allows.

        Return one item per change: its result, or the exception if it failed.
        """

    def history(self, limit: int) -> list[CounterHistoryEntry]:
        """Return the latest changes that the store has retained, newest first."""


class CounterStore(Protocol):
    """The counters of one store alias."""

    alias: str
    deadline_ms: int
    """The timeout of each call to the store, in milliseconds."""

    def cell(self, rules: CounterRules) -> StoredCounter:
        """Return the object that reads and changes the counter declared by `rules`. Does no I/O."""


class CounterHolds(Protocol):
    """Reserves amounts on one store's counters for distributed transactions.

    A reservation (hold) is identified by its transaction branch. Every method is idempotent, and
    may raise StoreUnavailable or OutcomeUnknown.
    """

    def hold(
        self, rules: CounterRules, amount: int, *, branch: str, remaining_ms: Callable[[], int]
    ) -> HoldState:
        """Reserve `amount` for a transaction branch, so that adding it on commit cannot fail.

        Raises BoundExceeded. Reserves nothing if the transaction's deadline has passed
        (`remaining_ms()` has reached 0), or if `cancel` was already called for the branch.
        """

    def apply(self, rules: CounterRules, amount: int, *, branch: str) -> HoldState:
        """Add the branch's reserved amount to the counter exactly once, and return APPLIED.

        Add nothing and return CANCELLED if the reservation was cancelled, or GONE if it does not
        exist.
        """

    def cancel(self, rules: CounterRules, *, branch: str) -> HoldState:
        """Release the amount that a transaction branch has reserved on the counter.

        A delayed request (`hold`) to reserve for the same branch is rejected afterwards. Returns
        CANCELLED, or APPLIED if the amount was already added.
        """

    def forget(self, rules: CounterRules, *, branch: str) -> None:
        """Delete, or let expire, the store's record of the amount that a branch reserved.

        This is called after the reserved amount was added, once the branch's outcome is saved.
        """

    def kept(self) -> list[ActiveHold]:
        """Return every amount that is reserved on a counter in this store (every hold).

        This scans the whole store, so it is meant for operator tools.
        """
