"""How long a store's call waits inside the caller's transaction, and its error after that time.

Such a call waits for other requests to commit, which the store's DEADLINE is too short for.
"""

from typing import NamedTuple

from django.db import DatabaseError, OperationalError

from coordination.connections.django_db.deadlines import STATEMENT_MS
from coordination.exceptions import QueueFull, StoreUnavailable

ROW_WAIT_MS = STATEMENT_MS
"""As long as a fenced model waits."""
UNKNOWN_HOLDER = "another open transaction"


class Subject(NamedTuple):
    """The counter or queue that a call uses."""

    kind: str
    name: str


class RowWaitTimeout(StoreUnavailable, OperationalError):
    """Another transaction kept the call waiting. The caller's transaction must be rolled back."""


class CapacityWaitTimeout(QueueFull, DatabaseError):
    """Open transactions have taken the queue's last capacity, and did not end in time."""


RowWaitTimeout.code = StoreUnavailable.code
CapacityWaitTimeout.code = QueueFull.code


def limit_ms(deadline_ms: int) -> int:
    """Return how long a call may wait, if its store's DEADLINE is `deadline_ms`."""
    return max(ROW_WAIT_MS, deadline_ms)


def deadline_advice(store: str, wait_ms: int) -> str:
    """Return the sentence that says how to wait for longer than `wait_ms`."""
    return (
        "Keep such transactions short, or set "
        f"COORDINATION['STORES'][{store!r}]['OPTIONS']['DEADLINE'] above {wait_ms / 1000:g} "
        "seconds to wait longer."
    )


def timeout_error(
    subject: Subject | None,
    *,
    store: str,
    using: str,
    waited_s: float,
    advice: str,
    holder: str = UNKNOWN_HOLDER,
) -> RowWaitTimeout:
    """Return the error for a call that has given up. Without a `subject`, it names the store."""
    kind, name = subject or ("Store", store)
    reason = f"gave up after {waited_s:.1f} s, probably waiting for {holder}"
    return RowWaitTimeout(
        f"{kind} {name!r} in database {using!r}: the call {reason}. Nothing was applied, and this "
        f"transaction must be rolled back. {advice}",
        name=subject.name if subject else None,
        store=store,
        reason=reason,
    )


def capacity_error(queue: str, *, store: str, wait_ms: int) -> CapacityWaitTimeout:
    """Return the error for a publish that has waited in vain for a bounded queue's capacity."""
    return CapacityWaitTimeout(
        f"Queue {queue!r}: the call gave up after {wait_ms / 1000:g} s, waiting for "
        f"{UNKNOWN_HOLDER} whose messages take the rest of max_length. Nothing was published. "
        f"{deadline_advice(store, wait_ms)}",
        name=queue,
        store=store,
    )
