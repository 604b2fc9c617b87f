"""Finds the messages that have left a queue without starting, and decides what becomes of them."""

import logging
from collections.abc import Sequence
from typing import Any, Final

from coordination.celery_outbox import row_sql
from coordination.celery_outbox.core import loss_rules
from coordination.celery_outbox.core.loss_rules import NEVER, OVERTAKEN_US, PURGE_TAIL_US
from coordination.celery_outbox.core.states import RESENDS_MAX, CeleryState, LossReason
from coordination.celery_outbox.sweeper.repository import RESEND, SUSPECT, DueMessages
from coordination.celery_outbox.sweeper.surroundings import Surroundings

logger = logging.getLogger(__name__)

COUNT_MAX: Final = 100_000

# `created_us` is the earliest time at which a copy was published, and `sent_us` the latest.
_GONE: Final = """state = 'sent' AND queue = %(queue)s AND priority = %(priority)s
AND created_us < %(before_us)s AND sent_us < %(before_us)s AND due_us <= %(now_us)s"""
_CONFIRMED: Final = f"{_GONE} AND is_suspect"
_UNCLAIMED: Final = "sent_us < %(since_us)s"
_IS_EXPLAINED: Final = "sent_us < %(loss_us)s"
_UNEXPLAINED: Final = f"""
state = 'sent' AND queue = %(queue)s AND is_suspect AND NOT ({_UNCLAIMED} OR {_IS_EXPLAINED})"""
_JUST_HELD: Final = "state = 'held' AND due_us > %(tail_us)s AND queue = %(queue)s"
_VANISHED: Final = f"error = '{LossReason.VANISHED}'"


class QueueLook:
    """One look at one queue. A message counts as gone only after two, a lease apart."""

    def __init__(
        self,
        rows: DueMessages,
        queue: str,
        priorities: Sequence[int],
        seen: Surroundings,
        now_us: int,
    ) -> None:
        """`now_us` is the time of the rows' database, from before `seen` was read."""
        self._rows, self._queue, self._priorities = rows, queue, priorities
        self._depth = seen.depths[queue]
        self._workers = seen.workers.get(queue, [])
        self._seen_us = seen.now_us
        self._params: dict[str, Any] = {
            "queue": queue,
            "now_us": now_us,
            "tail_us": now_us - PURGE_TAIL_US,
            "since_us": loss_rules.claimed_since_us(self._workers),
            "loss_us": seen.loss_us,
        }

    def run(self) -> None:
        """Settle the messages that are gone for the second time, and mark those that are new."""
        is_served = loss_rules.is_served(self._workers, now_us=self._seen_us)
        for priority in self._priorities:
            lane = {**self._params, "priority": priority, "before_us": self._gone_before(priority)}
            if self._rows.count(_CONFIRMED, limit=1, **lane)[0]:
                self._end_unclaimed(lane)
                if is_served:
                    self._settle(lane)
            self._rows.update(SUSPECT, f"{_GONE} AND NOT is_suspect", **lane)

    def _gone_before(self, priority: int) -> int:
        """Return the time before which every message of this priority has left the queue."""
        if not self._depth:
            return NEVER
        before_us = self._rows.last_started_us(self._queue, priority) - OVERTAKEN_US
        if self._params["since_us"] > self._seen_us and self._depth < COUNT_MAX:
            # Another service's starts are unknown, but its queue can hold only the newest.
            return max(before_us, self._rows.nth_newest_us(self._queue, priority, self._depth))
        return before_us

    def _end_unclaimed(self, lane: dict[str, Any]) -> None:
        """End the messages that have expired, or that a worker may have run without a record."""
        self._end(CeleryState.EXPIRED, "expires_us BETWEEN 1 AND %(now_us)s", lane)
        # Only an operator can tell whether these ran before the broker lost its data.
        self._end(CeleryState.LOST, f"{_UNCLAIMED} AND {_IS_EXPLAINED} AND eta_us = 0", lane)
        self._end(CeleryState.HANDED_OVER, _UNCLAIMED, lane)

    def _settle(self, lane: dict[str, Any]) -> None:
        if self._is_purged() and (
            held := self._end(CeleryState.HELD, f"NOT {_IS_EXPLAINED}", lane)
        ):
            logger.warning(
                "%d tasks have vanished from the Celery queue %r, probably in a purge. They are "
                "held until an operator sends them again or discards them.",
                held,
                self._queue,
            )
        self._end(CeleryState.LOST, f"(losses >= {RESENDS_MAX} OR payload IS NULL)", lane)
        changes = f"{_VANISHED}, losses = losses + 1, {RESEND}"
        if resent := self._rows.update(changes, _CONFIRMED, **lane):
            logger.warning(
                "%d tasks have vanished from the Celery queue %r, and are sent again.",
                resent,
                self._queue,
            )

    def _is_purged(self) -> bool:
        unexplained, sent_us = self._rows.count(_UNEXPLAINED, limit=COUNT_MAX, **self._params)
        return loss_rules.is_purge(
            unexplained=unexplained,
            unseen=loss_rules.unseen_prefetch(self._workers, sent_us=sent_us, now_us=self._seen_us),
            has_just_held=bool(self._rows.count(_JUST_HELD, limit=1, **self._params)[0]),
        )

    def _end(self, state: CeleryState, where: str, lane: dict[str, Any]) -> int:
        changes = row_sql.ending(state)
        if state in (CeleryState.LOST, CeleryState.HELD):
            changes += f", {_VANISHED}"
        return self._rows.update(changes, f"{_CONFIRMED} AND {where}", **lane)
