"""Finds the messages that have left a queue without starting, and applies their fates."""

import logging
from collections import defaultdict
from collections.abc import Sequence
from dataclasses import replace
from functools import partial
from typing import Final

from coordination.celery_outbox.core import vanishing
from coordination.celery_outbox.core.loss_rules import LEASE_US, NEVER
from coordination.celery_outbox.core.reasons import SweepReason
from coordination.celery_outbox.core.states import LossReason
from coordination.celery_outbox.core.transitions import MessageEvent
from coordination.celery_outbox.core.vanishing import (
    GoneMessage,
    MessageFate,
    MessageVerdict,
    QueueEvidence,
)
from coordination.celery_outbox.sending import discards
from coordination.celery_outbox.sweeper import surroundings
from coordination.celery_outbox.sweeper.repository import RESEND, SUSPECT, DueMessages
from coordination.celery_outbox.sweeper.surroundings import Surroundings
from coordination.connections.celery import routes as celery_routes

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
    MessageFate.DISCARD: (MessageEvent.CONFIRM_DROP, ""),
}
_WARNINGS: Final = {
    MessageFate.RESEND: "%d task(s) vanished from the Celery queue %r, and are sent again (%s).",
    MessageFate.GIVE_UP: "%d task(s) vanished from the Celery queue %r, and are lost (%s).",
    MessageFate.HOLD: (
        "%d task(s) vanished from the Celery queue %r, and no failure accounts for them (%s). "
        "They are held until an operator sends them again or discards them."
    ),
}
_MAY_BE_A_STRANGERS: Final = (
    SweepReason.NO_EVIDENCE,
    SweepReason.TOO_MANY,
    SweepReason.EVICTED,
    SweepReason.BROKER_HIDDEN,
)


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
        self._empty_us = seen.empty_us.get(queue, 0)
        self._now_us = now_us
        self._evidence = QueueEvidence(
            workers=seen.workers.get(queue, []),
            now_us=seen.now_us,
            broker=seen.broker,
            purge_us=seen.purges_us.get(queue, 0),
        )

    def run(self) -> None:
        """Settle the messages that are gone for the second time, and mark those that are new."""
        gone = [message for priority in self._priorities for message in self._gone(priority)]
        ids_by_verdict = defaultdict(list)
        for id_, verdict in self._decide(gone).items() if gone else ():
            ids_by_verdict[verdict].append(id_)
        for verdict, ids in ids_by_verdict.items():
            if verdict.reason is SweepReason.PURGED:
                update = partial(self._rows.discard_purged, now_us=self._now_us)
                discards.discard(self._rows.using, ids, update, reason="purge")
            elif verdict.fate is not MessageFate.WAIT:
                self._apply(verdict, ids)

    def _decide(self, gone: Sequence[GoneMessage]) -> dict[str, MessageVerdict]:
        app = surroundings.projects_app()
        evidence = replace(
            self._evidence,
            held_us=self._rows.last_held_us(self._queue),
            has_limit=celery_routes.drops_messages(app, self._queue),
            is_pushed=celery_routes.is_rabbitmq(app),
        )
        verdicts = vanishing.decide_fates(gone, evidence, now_us=self._now_us)
        if any(verdict.reason in _MAY_BE_A_STRANGERS for verdict in verdicts.values()):
            workers, now_us = evidence.workers, evidence.now_us
            if stranger := surroundings.find_stranger(self._queue, workers, now_us=now_us):
                evidence = replace(evidence, workers=[*workers, stranger])
                return vanishing.decide_fates(gone, evidence, now_us=self._now_us)
        return verdicts

    def _apply(self, verdict: MessageVerdict, ids: Sequence[str]) -> None:
        event, changes = _CHANGES[verdict.fate]
        if verdict.fate is not MessageFate.SUSPECT:
            changes = ", ".join(filter(None, [changes, f"reason = '{verdict.reason or ''}'"]))
        changed = self._rows.change_overdue(ids, event, changes, now_us=self._now_us)
        if changed and verdict.fate in _WARNINGS:
            reason = verdict.reason or LossReason.VANISHED
            logger.warning(_WARNINGS[verdict.fate], changed, self._queue, reason)

    def _gone(self, priority: int) -> list[GoneMessage]:
        before_us = self._gone_before(priority)
        return self._rows.gone(self._queue, priority, before_us=before_us, now_us=self._now_us)

    def _gone_before(self, priority: int) -> int:
        """Return the time before which every message of this priority has left the queue."""
        if not self._depth:
            return NEVER
        overtaken_us = self._rows.last_started_us(self._queue, priority) - OVERTAKEN_US
        # After a loss, the messages that are sent again must not delay the others.
        before_us = max(overtaken_us, min(self._empty_us, self._evidence.broker.loss_us + LEASE_US))
        if self._evidence.is_served or self._depth >= COUNT_MAX:
            return before_us
        # No worker records any start, but the queue can hold only the newest messages.
        oldest_us = self._rows.nth_newest_us(
            self._queue, priority, self._depth, now_us=self._now_us
        )
        return max(before_us, oldest_us)
