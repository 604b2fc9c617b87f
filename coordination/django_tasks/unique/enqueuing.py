"""The caller's side of a unique task: join a waiting one, or else enqueue a new one."""

import logging
import random
import time
from collections.abc import Callable, Sequence
from contextlib import suppress
from dataclasses import dataclass
from functools import partial
from typing import Final

from django.db import connections, transaction

from coordination.connections.database_errors import DATABASE_ERRORS
from coordination.connections.django_db import testcase, transaction_events
from coordination.connections.django_db.database import has_transaction
from coordination.django_tasks import expiry
from coordination.django_tasks.core.unique_rules import (
    JoinMethod,
    MessagePlace,
    join_method,
)
from coordination.django_tasks.message_body import TaskCall
from coordination.django_tasks.row_encryption import converted_call
from coordination.django_tasks.unique.repository import DEADLINE_MS, Candidate, KeyRepository
from coordination.exceptions import CoordinationError, DecryptionFailed
from coordination.queues.api import Queue
from coordination.queues.stores.protocol import UnlistedStore
from coordination.runtime import clock, deadlines
from coordination.security.encryption import decrypt_json

logger = logging.getLogger(__name__)

RIVAL_WAIT_S: Final = 1.0
"""How long a caller outside a transaction waits for another such caller to enqueue the task."""
RIVAL_POLL_S: Final = 0.02


@dataclass(frozen=True, slots=True)
class WaitingTask:
    """A task that has not started, with its decrypted call."""

    id: str
    call: TaskCall


@dataclass(frozen=True, slots=True, kw_only=True)
class UniqueRequest:
    """One call of `enqueue()` for a unique task."""

    new: WaitingTask
    """The task to enqueue if none can be joined."""
    queue: Queue
    database: str
    """The database of the results."""
    within: str | None
    """The database whose commit would publish the new task."""
    enqueue: Callable[[], None]
    """Publishes the new task's message, and inserts its result row."""


def join_or_enqueue(request: UniqueRequest) -> WaitingTask:
    """Return the task that will see the caller's changes: a waiting one, or `request.new`."""
    return _UniqueCaller(request).run()


class _UniqueCaller:
    def __init__(self, request: UniqueRequest) -> None:
        self._request = request
        self._keys = KeyRepository(request.database)
        self._connection = connections[request.within or request.database]
        self._spans_results = self._connection.alias == request.database
        self._method = join_method(
            vendor=connections[request.database].vendor,
            is_test_case=testcase.wraps(self._connection),
            has_transaction=has_transaction(self._connection),
            spans_results=self._spans_results,
        )

    def run(self) -> WaitingTask:
        if self._method is JoinMethod.AUTOCOMMIT:
            return self._run_in_autocommit()
        if self._method is not JoinMethod.NONE and (task := self._join(self._candidates())):
            return task
        request = self._request
        if self._spans_results:
            request.enqueue()
            self._insert_key()
        else:
            # This hook must precede the one that publishes, or a worker might not find the key.
            transaction.on_commit(self._insert_key, using=request.within, robust=True)
            request.enqueue()
        return request.new

    def _run_in_autocommit(self) -> WaitingTask:
        request = self._request
        try:
            if task := self._join_or_insert_key():
                return task
        except DATABASE_ERRORS as error:
            path = request.new.call["task"]
            logger.warning("Could not look for a waiting task %s; enqueuing one: %s", path, error)
        try:
            request.enqueue()
        except Exception:
            with suppress(*DATABASE_ERRORS):  # the next caller then deletes the key
                self._keys.delete([request.new.id])
            raise
        return request.new

    def _join_or_insert_key(self) -> WaitingTask | None:
        """Join a task, or else insert the key of the new one and return None.

        Each of several simultaneous callers inserts its key and then searches again. At most one
        therefore finds no rival, and the others withdraw their keys and wait for its task.
        """
        give_up_at = clock.monotonic() + RIVAL_WAIT_S
        while True:
            candidates = self._candidates()
            if task := self._join(candidates):
                return task
            rivals = _rivals(candidates)
            if clock.monotonic() >= give_up_at:
                self._keys.delete(rivals)  # their callers have probably died
                self._insert_key()
                return None
            if not rivals:
                self._insert_key()
                if {each.id for each in self._candidates()} <= {each.id for each in candidates}:
                    return None
                self._keys.delete([self._request.new.id])
            time.sleep(RIVAL_POLL_S * random.random())  # noqa: S311 - it only breaks a tie

    def _insert_key(self) -> None:
        self._keys.insert(self._request.new.id, self._request.new.call)

    def _candidates(self) -> list[Candidate]:
        new = self._request.new
        found = self._keys.candidates(new.call, self._request.queue, self._method)
        return [candidate for candidate in found if candidate.id != new.id]

    def _join(self, candidates: Sequence[Candidate]) -> WaitingTask | None:
        for candidate in candidates:
            if candidate.call is None:
                continue
            try:
                call = converted_call(candidate.id, candidate.call, decrypt_json)
            except DecryptionFailed:
                continue
            if not expiry.is_fresh(call):
                continue
            place = candidate.place or _ask_store(self._request.queue, candidate.id)
            if place is MessagePlace.MAYBE_GONE:
                continue
            if self._keep_back(candidate):
                return WaitingTask(candidate.id, call)
        return None

    def _keep_back(self, candidate: Candidate) -> bool:
        """Keep a task from starting before the caller's changes are visible, if that can be."""
        if self._method not in (JoinMethod.ROW_LOCK, JoinMethod.WRITE_LOCK):
            return True
        # The lock ends with this database's commit, which must be the last of a block's.
        group = transaction_events.group_of(self._connection)
        if group is not None and not group.claim_queues(self._request.database):
            return False
        return self._method is JoinMethod.WRITE_LOCK or self._keys.lock(candidate)


def _rivals(candidates: Sequence[Candidate]) -> list[str]:
    """Return the ids of the tasks that other callers are enqueuing."""
    return [candidate.id for candidate in candidates if not candidate.has_row]


def _ask_store(queue: Queue, message_id: str) -> MessagePlace:
    """Return where a message is in a queue that is not in the database."""
    try:
        locate = partial(_locate, queue, message_id)
        return deadlines.run(locate, until=clock.monotonic() + DEADLINE_MS / 1000)
    except CoordinationError:  # an outage of the store is no loss
        return MessagePlace.MAYBE_RESERVED


def _locate(queue: Queue, message_id: str) -> MessagePlace:
    store = queue.store
    declared = queue.declared
    if isinstance(store, UnlistedStore):
        may_have_left = store.departed(declared, [message_id]) or store.seems_empty(declared)
        return MessagePlace.MAYBE_GONE if may_have_left else MessagePlace.MAYBE_RESERVED
    for message in store.locate(declared, [message_id]):
        return MessagePlace.MAYBE_RESERVED if message.in_flight else MessagePlace.WAITING
    return MessagePlace.MAYBE_GONE
