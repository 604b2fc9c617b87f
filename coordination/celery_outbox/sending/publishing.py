"""Publishes committed messages. After an error, they stay saved for the sweeper, or are held.

How a publish is recorded depends on what would become of a second copy: see `publish_plans`.
"""

import logging
import math
from collections import deque
from collections.abc import Sequence
from contextlib import AbstractContextManager, suppress
from functools import partial
from typing import Final, NamedTuple

from coordination.base.celery_api import sending
from coordination.celery_outbox.core import publish_plans
from coordination.celery_outbox.core.publish_plans import PublishPlan, SentRecord, UnconfirmedRecord
from coordination.celery_outbox.core.second_copies import SecondCopy
from coordination.celery_outbox.core.states import LEASE_S
from coordination.celery_outbox.outgoing import OutgoingTask, publish_events
from coordination.celery_outbox.sending import consumers, sent_marks
from coordination.celery_outbox.sending.consumers import ByQueue
from coordination.celery_outbox.sending.repository import SavedMessages
from coordination.connections.celery import addresses as celery_addresses
from coordination.connections.celery import broker as celery_broker
from coordination.connections.celery import refusals as celery_refusals
from coordination.connections.celery import routes as celery_routes
from coordination.connections.celery.broker import BrokerReply
from coordination.connections.celery.refusals import FinalRefusal
from coordination.connections.database_errors import DATABASE_ERRORS
from coordination.exceptions import CoordinationError, OutcomeUnknown, Unroutable
from coordination.failpoints import hit
from coordination.runtime import clock, deadlines

logger = logging.getLogger(__name__)

BATCH_SIZE: Final = 100
BATCH_BYTES: Final = 1 << 20
"""The most that one statement reads, or that one pipeline of several messages sends."""
PAUSE_S: Final = 5.0
"""For how long callers leave sending to the sweeper, once the broker has failed."""
PROBE_S: Final = 0.25
"""How long a caller then waits for the broker, until that has answered again."""
RETRY_S: Final = 1.0
REFUSED_RETRY_S: Final = 5.0

_paused_until = 0.0
"""0 unless the broker has failed the last caller."""


class _FailedPublish(NamedTuple):
    task: OutgoingTask
    error: CoordinationError


class LeasedBatch:
    """Messages whose rows a sender has leased, and which it publishes once."""

    def __init__(
        self,
        rows: SavedMessages,
        tasks: Sequence[OutgoingTask],
        known: ByQueue | None,
        *,
        leased_at: float,
        extra_s: float = 0.0,
        is_probe: bool = False,
        may_defer: bool = False,
    ) -> None:
        """Prepare to publish at least one message.

        Args:
            rows: their database.
            tasks: the messages, in order.
            known: the consumers of the queues.
            leased_at: the monotonic time at which the lease began.
            extra_s: more time for a large message. The lease must be longer by twice as much.
            is_probe: whether the broker has only `PROBE_S` for its first reply.
            may_defer: whether these are first publishes, which may be recorded later.
        """
        self._rows = rows
        self._waiting = deque(tasks)
        self._app = tasks[0].app
        self._known = known
        self._broker = celery_broker.broker_of(self._app)
        self._last_start = leased_at + LEASE_S + extra_s - celery_broker.TIMEOUT_S - 1
        self._extra_s = extra_s
        self._is_probe = is_probe
        self._may_defer = may_defer
        self._unmarked: list[OutgoingTask] = []

    def publish(self) -> bool:
        """Publish the messages in order, while their lease lasts. Return False in an outage."""
        try:
            while self._waiting and clock.monotonic() <= self._last_start:
                second_copy, group = self._next_group()
                if outage := self._publish_group(group, self._plan(second_copy)):
                    self._postpone(self._waiting, outage, RETRY_S)
                    return False
                self._is_probe = False
        finally:
            self._rows.mark_sent(self._unmarked)
        return True

    def _next_group(self) -> tuple[SecondCopy, list[OutgoingTask]]:
        """Take the next messages that can share a round trip and a plan."""
        group = [self._waiting.popleft()]
        shared = group[0].second_copy(self._known)
        size = len(group[0].message.body)
        count_max = 1 if self._is_probe else self._broker.batch_max
        while self._waiting and len(group) < count_max:
            size += len(self._waiting[0].message.body)
            if size > BATCH_BYTES or self._waiting[0].second_copy(self._known) is not shared:
                break
            group.append(self._waiting.popleft())
        return shared, group

    def _plan(self, second_copy: SecondCopy) -> PublishPlan:
        return publish_plans.plan(
            second_copy,
            marks_redeliveries=celery_routes.marks_redeliveries(self._app),
            is_probe=self._is_probe,
            may_defer=self._may_defer,
        )

    def _publish_group(
        self, group: list[OutgoingTask], plan: PublishPlan
    ) -> CoordinationError | None:
        """Publish messages together, and record the result. Return the error of an outage."""
        until = clock.monotonic() + PROBE_S if self._is_probe else math.inf
        if plan.pings_first:
            try:
                deadlines.run(self._broker.ping, until=until)
            except CoordinationError as error:
                return self._leave([_FailedPublish(task, error) for task in group], all_failed=True)
            until = math.inf
        if plan.marks_first and not (group := self._begin(group)):
            return None
        copies = [task.copy(row_in=self._rows.using) for task in group]
        send = partial(self._broker.publish_all, may_repeat=plan.may_repeat, extra_s=self._extra_s)
        try:
            result = deadlines.run(partial(send, copies), until=until)
        except CoordinationError as error:
            result = BrokerReply([error] * len(group), copies=0)
        if sent := [task for task, error in zip(group, result.errors, strict=True) if not error]:
            hit("celery.published")
            self._record_sent(sent, plan.if_confirmed, copies=result.copies)
            publish_events(sent)
        if len(sent) == len(group):
            return None
        results = zip(group, result.errors, strict=True)
        failures = [_FailedPublish(task, error) for task, error in results if error]
        failures = self._hold_refused(failures)
        self._record_failures(failures, plan)
        return self._leave(failures, all_failed=not sent)

    def _begin(self, group: list[OutgoingTask]) -> list[OutgoingTask]:
        """Record that these messages may arrive. Return those that no other sender has begun."""
        ids = [task.id for task in group]
        try:
            own = self._rows.begin_publish(ids)
        except DATABASE_ERRORS:
            with suppress(*DATABASE_ERRORS):  # only the reply may have been lost
                self._rows.cancel_publish(ids)
            raise
        hit("celery.publishing")
        return [task for task in group if task.id in own]

    def _record_sent(self, sent: list[OutgoingTask], record: SentRecord, *, copies: int) -> None:
        if record is SentRecord.AT_ONCE or copies > 1:
            self._rows.mark_sent(sent, copies=max(copies, 1))
            return
        may_defer = record is SentRecord.DEFERRED
        if not (may_defer and sent_marks.deferred.add(self._rows, [task.id for task in sent])):
            self._unmarked += sent

    def _hold_refused(self, failures: Sequence[_FailedPublish]) -> list[_FailedPublish]:
        """Hold the messages that must not be published again, and return the other failures."""
        others = []
        for task, error in failures:
            if isinstance(error, FinalRefusal):
                self._rows.hold_refused(task.id, error)
                logger.warning("The Celery task %s is held for an operator: %s", task.name, error)
            else:
                others.append(_FailedPublish(task, error))
        return others

    def _record_failures(self, failures: Sequence[_FailedPublish], plan: PublishPlan) -> None:
        """Make each failed message's row say whether the message may have arrived."""
        failed = {task.id: error for task, error in failures}
        unconfirmed = [id_ for id_, error in failed.items() if isinstance(error, OutcomeUnknown)]
        if plan.marks_first and (unsent := [id_ for id_ in failed if id_ not in unconfirmed]):
            self._rows.cancel_publish(unsent)
        if unconfirmed and plan.if_unconfirmed is UnconfirmedRecord.COPY:
            self._rows.count_copy(unconfirmed)
        elif unconfirmed and plan.if_unconfirmed is UnconfirmedRecord.DOUBT:
            self._rows.mark_unconfirmed(unconfirmed)

    def _leave(
        self, failures: Sequence[_FailedPublish], *, all_failed: bool
    ) -> CoordinationError | None:
        """Leave failed messages to the sweeper. Return the error of an outage, if it is one.

        `all_failed` says that no message of the same round trip was confirmed.
        """
        if not failures:
            return None
        first, error = failures[0]
        logger.warning("The Celery task %s stays in the outbox: %s", first.name, error)
        tasks = [task for task, _ in failures]
        if all_failed and celery_refusals.is_outage(error):
            # The first waits longer than the others, in case that message itself is the cause.
            self._postpone([first], error, REFUSED_RETRY_S + self._extra_s)
            self._postpone(tasks[1:], error, RETRY_S)
            return error
        if isinstance(error, Unroutable):
            tasks += self._take_same_route(first)
        self._postpone(tasks, error, REFUSED_RETRY_S + self._extra_s)
        return None

    def _take_same_route(self, refused: OutgoingTask) -> list[OutgoingTask]:
        """Take the waiting messages that would be refused too, so that they cost others no time."""
        route, size = refused.message.route, len(refused.message.body)
        same, others = [], deque[OutgoingTask]()
        for task in self._waiting:
            # A smaller message may still fit into a queue with a limit in bytes.
            if task.message.route == route and len(task.message.body) >= size:
                same.append(task)
            else:
                others.append(task)
        self._waiting = others
        return same

    def _postpone(self, tasks: Sequence[OutgoingTask], error: Exception, delay_s: float) -> None:
        if tasks:
            self._rows.postpone([task.id for task in tasks], error, delay_s=delay_s)


def cached_consumers(using: str, task: OutgoingTask) -> ByQueue | None:
    """Return what this process knows of the queues of a task's broker, without waiting."""
    return consumers.cache.get(using, celery_addresses.of_app(task.app))


def as_caller() -> AbstractContextManager[None]:
    """Mark the block's messages as the project's own, unless Concord has called `delay()`."""
    return celery_broker.sending_for_project(applies=not sending.is_confirming())


def publish_as_caller(using: str, tasks: Sequence[OutgoingTask], *, is_committed: bool) -> None:
    """Publish those of the messages whose rows are committed. Never raises for an outage.

    `is_committed` says that all of them are.
    """
    with as_caller():
        _publish_committed(using, tasks, is_committed=is_committed)


def _publish_committed(using: str, tasks: Sequence[OutgoingTask], *, is_committed: bool) -> None:
    global _paused_until  # noqa: PLW0603
    rows = SavedMessages(using)
    try:
        for start in range(0, len(tasks), BATCH_SIZE):
            if clock.monotonic() < _paused_until:
                return
            batch = tasks[start : start + BATCH_SIZE]
            known = cached_consumers(using, batch[0])
            batch, leased_at = _committed_and_leased(rows, batch, is_committed=is_committed)
            if not batch:
                continue
            leased = LeasedBatch(
                rows,
                batch,
                known,
                leased_at=leased_at,
                is_probe=bool(_paused_until),
                may_defer=True,
            )
            _paused_until = 0.0 if leased.publish() else clock.monotonic() + PAUSE_S
    except DATABASE_ERRORS as error:
        logger.warning("Celery tasks in the outbox of %r are left to the sweeper: %s", using, error)


def _committed_and_leased(
    rows: SavedMessages, tasks: Sequence[OutgoingTask], *, is_committed: bool
) -> tuple[Sequence[OutgoingTask], float]:
    """Return those of the messages that this caller may publish, and the start of their lease."""
    ids, now = [task.id for task in tasks], clock.monotonic()
    leased_at = min(task.leased_at for task in tasks)
    if now - leased_at >= LEASE_S / 10:
        own, leased_at = rows.take(ids), now
    elif is_committed:
        return tasks, leased_at
    else:
        own = rows.untouched(ids)  # which spares the server a write
    return [task for task in tasks if task.id in own], leased_at
