"""Finds the messages that have left a queue without starting, and applies their fates."""

import logging
from collections.abc import Sequence
from functools import partial
from typing import Final

from coordination.celery_outbox.core import vanishing
from coordination.celery_outbox.core.loss_rules import NEVER
from coordination.celery_outbox.core.states import LossReason
from coordination.celery_outbox.core.transitions import MessageEvent
from coordination.celery_outbox.core.vanishing import GoneMessage, MessageFate, QueueEvidence
from coordination.celery_outbox.sweeper.repository import RESEND, SUSPECT, DueMessages
from coordination.celery_outbox.sweeper.surroundings import Surroundings

logger = logging.getLogger(__name__)

COUNT_MAX: Final = 20_000
"""How many messages of a backlog one statement may count."""
OVERTAKEN_US: Final = 5_000_000
"""How much later a started message must have been saved, to show that an earlier one is gone."""

_VANISHED: Final = f"error = '{LossReason.VANISHED}'"
_CHANGES: Final = {
    MessageFate.SUSPECT: (MessageEvent.SUSPECT, SUSPECT),
    MessageFate.RESEND: (MessageEvent.RESEND, f"{_VANISHED}, losses = losses + 1, {RESEND}"),
    MessageFate.HOLD: (MessageEvent.HOLD, _VANISHED),
    MessageFate.GIVE_UP: (MessageEvent.GIVE_UP, _VANISHED),
    MessageFate.EXPIRE: (MessageEvent.EXPIRE, ""),
    MessageFate.HAND_OVER: (MessageEvent.HAND_OVER, ""),
}
_WARNINGS: Final = {
    MessageFate.RESEND: "%d tasks have vanished from the Celery queue %r, and are sent again.",
    MessageFate.GIVE_UP: "%d tasks have vanished from the Celery queue %r, and are lost.",
    MessageFate.HOLD: (
        "%d tasks have vanished from the Celery queue %r, probably in a purge. They are held "
        "until an operator sends them again or discards them."
    ),
}


class QueueCheck:
    """One check of one queue. A message counts as gone only after two, a lease apart."""

    def __init__(
        self,
        rows: DueMessages,
        queue: str,
        priorities: Sequence[int],
        seen: Surroundings,
        now_us: int,
    ) -> None:
        """`now_us` is the time of the rows' database, from before `seen` was read."""
        self._rows = rows
        self._queue = queue
        self._priorities = priorities
        self._depth = seen.depths[queue]
        self._now_us = now_us
        self._evidence = QueueEvidence(
            workers=seen.workers.get(queue, []), now_us=seen.now_us, loss_us=seen.loss_us
        )

    def run(self) -> None:
        """Settle the messages that are gone for the second time, and mark those that are new."""
        gone = [message for priority in self._priorities for message in self._gone(priority)]
        verdict = vanishing.decide_fates(
            gone,
            self._evidence,
            now_us=self._now_us,
            count_unidentified=partial(self._count_unidentified, len(gone)),
        )
        for priority in self._priorities if verdict.purge_us else ():
            self._rows.note_purge(self._queue, priority, before_us=verdict.purge_us)
        for fate, (event, changes) in _CHANGES.items():
            ids = [id_ for id_, each in verdict.fates.items() if each is fate]
            changed = self._rows.change_overdue(ids, event, changes, now_us=self._now_us)
            if changed and fate in _WARNINGS:
                logger.warning(_WARNINGS[fate], changed, self._queue)

    def _gone(self, priority: int) -> list[GoneMessage]:
        before_us = self._gone_before(priority)
        return self._rows.gone(self._queue, priority, before_us=before_us, now_us=self._now_us)

    def _gone_before(self, priority: int) -> int:
        """Return the time before which every message of this priority has left the queue."""
        if not self._depth:
            return NEVER
        before_us = self._rows.last_started_us(self._queue, priority) - OVERTAKEN_US
        if self._evidence.is_served or self._depth >= COUNT_MAX:
            return before_us
        # No worker records any start, but the queue can hold only the newest messages.
        oldest_us = self._rows.nth_newest_us(
            self._queue, priority, self._depth, now_us=self._now_us
        )
        return max(before_us, oldest_us)

    def _count_unidentified(self, gone: int) -> int:
        depth = min(self._depth, COUNT_MAX)
        others = self._rows.count_sent(self._queue, limit=gone + depth) - gone
        return depth - max(others, 0)
