"""The caller's side of a unique task: join a waiting one, or else enqueue a new one."""

import logging
import time
from collections.abc import Callable, Iterator
from contextlib import suppress
from dataclasses import dataclass
from datetime import datetime
from functools import partial
from typing import Final

from django.db import connections

from coordination.connections.database_errors import DATABASE_ERRORS
from coordination.connections.django_db import testcase, transaction_events
from coordination.connections.django_db.database import has_transaction
from coordination.django_tasks import remote_results, results
from coordination.django_tasks.core.unique_rules import NOT_DEFERRED, Urgency, join_window
from coordination.django_tasks.message_body import TaskCall
from coordination.django_tasks.row_encryption import converted_call
from coordination.django_tasks.tables import TaskKey
from coordination.django_tasks.unique.holds import HOLDS
from coordination.django_tasks.unique.repository import DEADLINE_MS, UniqueRepository
from coordination.django_tasks.unique.transaction_notes import WaitingTask, notes_of
from coordination.exceptions import CoordinationError, DecryptionFailed
from coordination.queues.api import Queue
from coordination.queues.outbox.tables import OutboxMessage
from coordination.queues.stores.protocol import UnlistedStore
from coordination.runtime import clock, deadlines
from coordination.security.encryption import decrypt_json

logger = logging.getLogger(__name__)

CLAIM_MS: Final = 1_000
"""How long a caller outside a transaction waits for another such caller to enqueue the task."""
CLAIM_POLL_S: Final = 0.01


@dataclass(frozen=True, slots=True, kw_only=True)
class UniqueRequest:
    """One call of `enqueue()` for a unique task."""

    new: WaitingTask
    """The task to enqueue if none can be joined."""
    digest: str
    queue: Queue
    database: str
    """The database of the results."""
    within: str | None
    """The database whose commit would publish the new task."""
    enqueue: Callable[[TaskKey], None]
    """Enqueues the new task, and inserts this key after its result row."""
    enqueue_standby: Callable[[Callable[[], bool]], None]
    """Enqueues the new task at the commit, unless the given function then returns False."""


def join_or_enqueue(request: UniqueRequest) -> WaitingTask:
    """Return the task that will see the caller's changes: a waiting one, or `request.new`."""
    return _UniqueCaller(request).run()


class _UniqueCaller:
    def __init__(self, request: UniqueRequest) -> None:
        self._request = request
        self._repository = UniqueRepository(request.database)
        call = request.new.call
        self._window = join_window(_urgency(call), now_ms=_parse_ms(call["enqueued_at"]))

    def run(self) -> WaitingTask:
        request = self._request
        connection = connections[request.within or request.database]
        if testcase.wraps(connection):  # no worker can start a task that only the test sees
            return self._find() or self._enqueue()
        if not has_transaction(connection):
            return self._find() or self._claim_and_enqueue()
        if transaction_events.accepts_hooks(connection) and connection.commit_on_exit:
            return self._run_in_transaction(connection.alias)
        return self._enqueue()  # nothing would tell a hold that the transaction has ended

    def _run_in_transaction(self, using: str) -> WaitingTask:
        connection = connections[using]
        digest = self._request.digest
        notes = notes_of(connection)
        for task in notes.tasks(connection, digest):
            if self._window.accepts(_urgency(task.call)):
                return task
        held = self._find_and_hold(excluding=notes.cancelled)
        if held is None:
            task = self._enqueue()
            notes.add(connection, digest, task)
            return task
        task, hold_id = held
        release = partial(HOLDS.release, self._repository, hold_id)
        try:
            # Its hook must run first, because the task may start once it is released.
            self._request.enqueue_standby(
                lambda: task.id not in notes.cancelled and self._may_have_missed_commit(task)
            )
            notes.add(connection, digest, task, release)
        except BaseException:
            release()
            raise
        return task

    def _claim_and_enqueue(self) -> WaitingTask:
        """Let one of several simultaneous callers enqueue the task, so that the others join it."""
        claim_id = self._request.digest
        own_id = self._request.new.id
        give_up_at = clock.monotonic() + CLAIM_MS / 1000
        try:
            while clock.monotonic() < give_up_at:
                # The claim names no real task, which it would hold back.
                self._repository.add_hold(claim_id, f"claim:{own_id}", ttl_ms=CLAIM_MS)
                if self._repository.held_task(claim_id) == f"claim:{own_id}":
                    break
                time.sleep(CLAIM_POLL_S)
                if task := self._find():
                    return task
        except DATABASE_ERRORS as error:
            self._log_failure(error)
            return self._enqueue()
        try:
            return self._find() or self._enqueue()
        finally:
            HOLDS.release(self._repository, claim_id)

    def _enqueue(self) -> WaitingTask:
        task = self._request.new
        due_ms, priority = _urgency(task.call)
        key = TaskKey(
            task_id=task.id,
            digest=self._request.digest,
            due_ms=due_ms,
            priority=priority,
            expires_ms=round(results.first_prune_at(task.call).timestamp() * 1000),
        )
        self._request.enqueue(key)
        return task

    def _find(self) -> WaitingTask | None:
        try:
            return next(self._candidates(), None)
        except DATABASE_ERRORS as error:
            self._log_failure(error)
            return None

    def _find_and_hold(self, *, excluding: set[str]) -> tuple[WaitingTask, str] | None:
        try:
            for task in self._candidates():
                if task.id in excluding:
                    continue
                if hold_id := HOLDS.acquire(self._repository, task.id):
                    return task, hold_id
        except DATABASE_ERRORS as error:
            self._log_failure(error)
        return None

    def _candidates(self) -> Iterator[WaitingTask]:
        stored = self._repository.waiting_tasks(self._request.digest, self._window)
        for id_, stored_call in stored.items():
            try:
                call = converted_call(id_, stored_call, decrypt_json)
            except DecryptionFailed:
                continue
            if not self._is_row_outdated(id_):
                yield WaitingTask(id_, call)

    def _is_row_outdated(self, task_id: str) -> bool:
        """Return whether a task may have lost its message or started, although its row waits."""
        may_have_left = partial(_may_have_left, self._request.queue, task_id)
        using = self._request.database
        if testcase.is_open(using):  # which relays its outbox only in `run_tasks()`
            outbox = OutboxMessage.objects.using(using)
            return may_have_left() and not outbox.filter(op=task_id).exists()
        with suppress(CoordinationError):  # an outage of the store is no loss
            return deadlines.run(may_have_left, until=clock.monotonic() + DEADLINE_MS / 1000)
        return False

    def _may_have_missed_commit(self, task: WaitingTask) -> bool:
        try:
            return not self._repository.is_unstarted(task.id)
        except DATABASE_ERRORS as error:
            self._log_failure(error)
            return True

    def _log_failure(self, error: BaseException) -> None:
        path = self._request.new.call["task"]
        logger.warning("Could not check for a waiting task %s; enqueuing another: %s", path, error)


def _may_have_left(queue: Queue, message_id: str) -> bool:
    store = queue.store
    if remote_results.has_remote_workers(store.alias):
        return True  # one of Concord 0.6 runs the task, and records that in its own database
    declared = queue.declared
    if isinstance(store, UnlistedStore):
        return bool(store.departed(declared, [message_id])) or store.seems_empty(declared)
    return not list(store.locate(declared, [message_id]))


def _urgency(call: TaskCall) -> Urgency:
    due_ms = _parse_ms(call["run_after"]) if call["run_after"] else NOT_DEFERRED
    return Urgency(due_ms=max(due_ms, NOT_DEFERRED), priority=call["priority"])


def _parse_ms(text: str) -> int:
    return round(datetime.fromisoformat(text).timestamp() * 1000)
