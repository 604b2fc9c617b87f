"""Queue capacity that transactions have reserved on a PostgreSQL that cannot prepare (holds).

Each hold is one row. As on SQLite, each operation joins the database transaction that writes the
branch's barrier row, and that row filters out late and repeated calls.
"""

from collections.abc import Callable, Sequence
from dataclasses import replace

from coordination.kernel.capacity_holds import ActiveHold, HoldState
from coordination.queues.core.types import RESULT_TTL_MS, Declaration, OutgoingMessage
from coordination.queues.stores.postgresql.store import PostgreSQLQueues
from coordination.queues.stores.result_codes import hold_rejected


class PostgreSQLQueueHolds:
    """Implements `QueueHolds` for PostgreSQL."""

    def __init__(self, queues: PostgreSQLQueues) -> None:
        self._queues = queues

    def hold(
        self,
        queue: Declaration,
        batch: Sequence[OutgoingMessage],
        *,
        branch: str,
        remaining_ms: Callable[[], int],
    ) -> HoldState:
        if remaining_ms() <= 0:
            return HoldState.LATE
        result = self._queues.create_hold(queue, len(batch), branch=branch)
        if result != "ok":
            raise hold_rejected(result, queue, store=self._queues.alias)
        return HoldState.HELD

    def apply(
        self, queue: Declaration, batch: Sequence[OutgoingMessage], *, branch: str
    ) -> HoldState:
        """Replace the hold with its messages. The branch's transaction makes that atomic."""
        if not self._queues.consume_hold(queue, branch=branch):
            return HoldState.GONE
        unbounded = replace(queue, max_length=None)
        self._queues.publish(unbounded, batch, op=branch, result_ttl_ms=RESULT_TTL_MS)
        return HoldState.APPLIED

    def cancel(
        self, queue: Declaration, batch: Sequence[OutgoingMessage], *, branch: str
    ) -> HoldState:
        self._queues.consume_hold(queue, branch=branch)
        return HoldState.CANCELLED

    def forget(self, queue: Declaration, *, branch: str) -> None:
        """Do nothing, because `apply` and `cancel` already delete the hold's row."""

    def kept(self) -> list[ActiveHold]:
        return self._queues.list_holds()
