"""Reserves capacity in SQLite queues for the messages of prepared transactions ("holds").

Each hold is one row. Late and repeated calls need no handling here, because the transaction branch
already rejects them: it records each step (prepare, commit or abort) in a "barrier" row, in the
same database transaction as the step itself.
"""

from collections.abc import Callable, Sequence

from coordination import conf
from coordination.kernel.capacity_holds import ActiveHold, HoldState
from coordination.queues.core.types import Declaration, OutgoingMessage
from coordination.queues.stores.result_codes import hold_rejected
from coordination.queues.stores.sqlite import operations
from coordination.queues.stores.sqlite.store import SqliteQueues

HOLD_EXISTS = "SELECT 1 FROM concord_queue_hold WHERE queue_id = ? AND branch = ?"
INSERT_HOLD = (
    "INSERT INTO concord_queue_hold (queue_id, branch, messages, at_us) VALUES (?, ?, ?, ?)"
)
LIST_HOLDS = """
SELECT q.name, h.branch, h.messages FROM concord_queue_hold h
JOIN concord_queue q ON q.id = h.queue_id ORDER BY h.at_us
"""
DELETE_HOLD = "DELETE FROM concord_queue_hold WHERE queue_id = ? AND branch = ? RETURNING messages"


class SqliteQueueHolds:
    """Reserves queue capacity in one SQLite store for prepared transactions. `QueueHolds` documents
    the operations.
    """

    def __init__(self, queues: SqliteQueues) -> None:
        self._queues = queues

    def hold(
        self,
        queue: Declaration,
        batch: Sequence[OutgoingMessage],
        *,
        branch: str,
        remaining_ms: Callable[[], int],
    ) -> HoldState:
        with self._queues.queue_transaction(queue, branch) as tx:
            if tx.db.execute(HOLD_EXISTS, (tx.id, branch)).fetchone() is not None:
                return HoldState.HELD
            if remaining_ms() <= 0:
                return HoldState.LATE
            if operations.is_paused(tx):
                raise hold_rejected("paused", queue, store=self._queues.alias)
            if not operations.has_capacity(tx, queue, len(batch)):
                raise hold_rejected("full", queue, store=self._queues.alias)
            tx.db.execute(INSERT_HOLD, (tx.id, branch, len(batch), tx.now_us))
        return HoldState.HELD

    def apply(
        self, queue: Declaration, batch: Sequence[OutgoingMessage], *, branch: str
    ) -> HoldState:
        window_ms = conf.current().queues.dedup_window_ms
        with self._queues.queue_transaction(queue, branch) as tx:
            if not tx.db.execute(DELETE_HOLD, (tx.id, branch)).fetchall():
                return HoldState.GONE
            _, new_messages = operations.deduplicate(tx, batch)
            operations.append_messages(tx, new_messages, window_ms=window_ms)
        return HoldState.APPLIED

    def cancel(
        self, queue: Declaration, batch: Sequence[OutgoingMessage], *, branch: str
    ) -> HoldState:
        with self._queues.queue_transaction(queue, branch) as tx:
            tx.db.execute(DELETE_HOLD, (tx.id, branch)).fetchall()
        return HoldState.CANCELLED

    def forget(self, queue: Declaration, *, branch: str) -> None:
        """Do nothing, because `apply` and `cancel` already delete the reservation's row."""

    def kept(self) -> list[ActiveHold]:
        with self._queues.reading() as db:
            return [ActiveHold(*row) for row in db.execute(LIST_HOLDS)]
