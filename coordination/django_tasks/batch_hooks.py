"""Writes the rows of a whole batch of tasks, when the consumer reserves it and when it acks."""

from __future__ import annotations

import json
import logging
from collections.abc import Sequence
from contextlib import suppress
from functools import partial

from coordination.connections.django_db.database import is_postgresql
from coordination.django_tasks import batched_results, database_retry, successful_attempts
from coordination.django_tasks.attempt_recorder import AttemptRecorder, UnstorableResult
from coordination.django_tasks.batch_state import BatchState, batch_state, is_started_by_batch
from coordination.django_tasks.batched_results import BatchStart
from coordination.django_tasks.database_retry import persist
from coordination.django_tasks.heartbeats_and_pruning import ResultMaintainer
from coordination.django_tasks.message_body import UNIQUE, is_call, is_part
from coordination.django_tasks.unique import batched_keys
from coordination.django_tasks.unsuccessful_attempts import TaskFailure, UnsuccessfulAttempt
from coordination.exceptions import CoordinationError
from coordination.queues.api import Delivery
from coordination.queues.client.attempt import HandlerAttempt
from coordination.queues.client.handlers import Handler
from coordination.queues.core.resent_ids import original_of
from coordination.queues.core.retry_rules import is_last_attempt
from coordination.queues.core.types import Declaration, SettleAction, Settlement
from coordination.queues.stores.companions import Companion
from coordination.queues.stores.protocol import QueueStore
from coordination.security.project_identity import HEADER, own_identity

logger = logging.getLogger(__name__)


def _own_first_attempts(deliveries: Sequence[Delivery]) -> list[Delivery]:
    firsts = [each for each in deliveries if each.attempts == 1]
    own = own_identity().text() if firsts else None
    return [each for each in firsts if each.headers.get(HEADER) == own]


def _has_key(delivery: Delivery) -> bool:
    """Return whether the message is a unique task's first, as only that one can be joined."""
    is_unique = is_call(delivery.body) and UNIQUE in delivery.body
    return is_unique and original_of(delivery.id) == delivery.id


class BatchHooks(Handler):
    """The hooks that a consumer calls for each batch. They run no task.

    On PostgreSQL, a batch is marked as running by the statement that reserves it, and its results
    are saved by the one that acks it. With the queue in another store, each takes a statement.
    """

    def __init__(self, maintainer: ResultMaintainer, *, atomic: str | None) -> None:
        self.atomic = atomic
        self._maintainer = maintainer
        self._using = maintainer.using
        self._is_batched = is_postgresql(self._using)

    def before_reserve(
        self, store: QueueStore, declared: Declaration, *, idle_workers: int | None = None
    ) -> Companion | None:
        if not self._shares_statements(store):
            return None
        return batched_results.start_with_reserve(
            sender=own_identity().text(),
            is_last=is_last_attempt(declared, 1),
            idle_workers=idle_workers,
        )

    def before_dispatch(
        self,
        attempts: Sequence[HandlerAttempt],
        companion: Companion | None = None,
        *,
        idle_workers: int | None = None,
    ) -> None:
        deliveries = [attempt.delivery for attempt in attempts]
        self._maintainer.add(
            {delivery.receipt: original_of(delivery.id) for delivery in deliveries}
        )
        self._maintainer.watcher.add(attempts, atomic=self.atomic)
        if not self._is_batched:
            return
        started = batched_results.started_by(companion) if companion else {}
        unstarted = [delivery for delivery in deliveries if delivery.id not in started]
        keyless: set[str] = set()
        prefetched = [] if idle_workers is None else deliveries[idle_workers:]
        try:
            if firsts := _own_first_attempts(unstarted):
                unique = [each.id for each in firsts if _has_key(each)]
                keyless = batched_keys.delete_free(unique, using=self._using)
                started |= self._start_separately(firsts, prefetched, keyless)
        except Exception as error:  # noqa: BLE001 - each task then marks its own row
            logger.warning("Could not mark %s tasks as running: %s", len(unstarted), error)
        for attempt in attempts:
            id_ = attempt.delivery.id
            attempt.attachment = BatchState(started.get(id_), has_lost_key=id_ in keyless)

    def before_settle(
        self, attempts: Sequence[HandlerAttempt], outcomes: Sequence[Settlement]
    ) -> Companion | None:
        is_shared = self._shares_statements(attempts[0].delivery.queue.store)
        successes = {}
        releases = {}
        free_runs = {}
        keyless = {}
        for attempt, outcome in zip(attempts, outcomes, strict=True):
            delivery = attempt.delivery
            state = batch_state(attempt)
            may_be_started = is_shared or state is not None
            if state is not None and state.success is not None:
                successes[original_of(delivery.id)] = state.success
            elif outcome.action is SettleAction.RELEASE and may_be_started:
                releases[original_of(delivery.id)] = delivery.receipt
                if state is not None and state.free_run is not None:
                    free_runs[original_of(delivery.id)] = state.free_run
                if state is not None and state.has_lost_key:
                    keyless[delivery.id] = delivery.body
        batched_keys.restore(keyless, using=self._using)
        if not (successes or releases):
            return None
        call = batched_results.finish_with_settle(successes, releases, free_runs)
        if is_shared:
            return call
        finish = partial(batched_results.finish_separately, call, using=self._using)
        shutdown = self._maintainer.shutdown
        if successes:
            # Even a shutdown waits for a short outage, or these tasks would run again.
            timeout_s = database_retry.RETRY_TIMEOUT_S
            patiently = partial(persist, finish, using=self._using, timeout_s=timeout_s)
            persist(patiently, using=self._using, stop=shutdown)
        elif any(map(is_started_by_batch, attempts)):
            with suppress(CoordinationError):  # the next attempt then corrects the row
                persist(finish, using=self._using, stop=shutdown)
        else:
            with suppress(CoordinationError):  # only a start whose reply was lost needs this
                finish()
        return None

    def ack_bytes(self, attempt: HandlerAttempt) -> int:
        state = batch_state(attempt)
        return len(state.success.value_json) if state and state.success else 0

    def after_companion_error(
        self, attempts: Sequence[HandlerAttempt], outcomes: Sequence[Settlement], error: Exception
    ) -> Sequence[Settlement]:
        pairs = zip(attempts, outcomes, strict=True)
        return [self._finish_alone(attempt, outcome) for attempt, outcome in pairs]

    def after_settle(self, attempts: Sequence[HandlerAttempt]) -> None:
        self._maintainer.remove(attempt.delivery.receipt for attempt in attempts)
        deliveries = (attempt.delivery for attempt in attempts)
        self._maintainer.groups.add(
            (original_of(each.id), each.body) for each in deliveries if is_part(each.body)
        )

    def _shares_statements(self, store: QueueStore) -> bool:
        return self._is_batched and store.database == self._using

    def _start_separately(
        self, deliveries: Sequence[Delivery], prefetched: Sequence[Delivery], keyless: set[str]
    ) -> dict[str, BatchStart]:
        """Mark tasks as running with one statement. Return those that may start."""
        started = batched_results.start(
            {delivery.id: delivery.receipt for delivery in deliveries},
            is_last=is_last_attempt(deliveries[0].queue.declared, 1),
            using=self._using,
            prefetched=[delivery.id for delivery in prefetched],
            keyless=keyless,
        )
        # A key can appear in between, as when a worker that has lost the message postpones it.
        held = keyless - batched_keys.delete_free(keyless, using=self._using)
        return {id_: start for id_, start in started.items() if id_ not in held}

    def _finish_alone(self, attempt: HandlerAttempt, outcome: Settlement) -> Settlement:
        """Write one row of a batch that the database has refused. Return the message's outcome."""
        state = batch_state(attempt)
        recorder = AttemptRecorder(attempt, self._maintainer)
        row = recorder.running_row()
        if row is None:
            return outcome  # another attempt or an operator has taken the task over
        if outcome.action is SettleAction.RELEASE:
            recorder.postpone(row, state.free_run if state else None)
        elif state is not None and state.success is not None:
            row.value = json.loads(state.success.value_json)
            try:
                successful_attempts.succeed(attempt, recorder, row)
            except UnstorableResult as error:
                unsuccessful = UnsuccessfulAttempt(attempt, self._maintainer, atomic=self.atomic)
                return unsuccessful.fail_and_report(row, TaskFailure(error=error.reason))
        return outcome
