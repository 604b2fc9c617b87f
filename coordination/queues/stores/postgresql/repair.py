"""Finds and repairs the PostgreSQL queues whose spans or counts miss some of their messages.

`functions/repair.sql` describes the statements.
"""

from collections.abc import Callable
from typing import Final

from coordination.connections.statements import Params, Row
from coordination.runtime import clock

INSPECTED_QUEUES_MAX: Final = 100
MERGE_S: Final = 1.0
"""How long one inspection goes on merging the rows that large publishes have left."""

INSPECT: Final = """
SELECT id, name, is_damaged::int, is_unmerged::int FROM concord_queue_inspect(%s, %s)"""
MERGE_IF_LONG: Final = """
SELECT concord_queue_merge(q.id) FROM concord_queue q WHERE q.name = %s
    AND EXISTS (SELECT FROM concord_queue_depth_rows(q.id) OFFSET concord_queue_rows_max() - 1)"""
RESET_SPANS: Final = "SELECT concord_queue_reset_spans(id) FROM concord_queue WHERE name = %s"
RECOUNT: Final = "SELECT concord_queue_recount(id) FROM concord_queue WHERE name = %s"


class QueueRepair:
    """Inspects the queues of one store in turn. `run` runs one statement in autocommit."""

    def __init__(self, run: Callable[[str, Params], list[Row]]) -> None:
        self._run = run
        self._after_id = 0

    def inspect(self) -> list[str]:
        """Check the next queues that have messages, and return the names of the damaged ones.

        Also merge the counts of a large publish, in case no publisher or consumer does.
        """
        rows = self._run(INSPECT, (self._after_id, INSPECTED_QUEUES_MAX))
        self._after_id = int(rows[-1][0]) if len(rows) == INSPECTED_QUEUES_MAX else 0
        merge_until = clock.monotonic() + MERGE_S
        damaged = []
        for _, name, is_damaged, is_unmerged in rows:
            if name is None:  # the queue's row was deleted, which the auditor reports
                continue
            if is_damaged:
                damaged.append(name)
            if is_unmerged:
                self._merge(name, until=merge_until)
        return damaged

    def rebuild(self, queue: str) -> None:
        """Repair a queue. Its messages are delivered even if counting them then times out."""
        self._run(RESET_SPANS, (queue,))
        self._run(RECOUNT, (queue,))

    def _merge(self, queue: str, *, until: float) -> None:
        while clock.monotonic() < until:
            if not self._run(MERGE_IF_LONG, (queue,)):
                return
