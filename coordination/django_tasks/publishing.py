"""Publishes the messages of a `QueueBackend`'s tasks, and inserts their result rows."""

from __future__ import annotations

import logging
import math
from collections.abc import Callable, Iterator, Mapping, Sequence
from datetime import datetime
from functools import partial
from typing import Any, Final, Protocol

from django.db import transaction
from django.utils import timezone

from coordination import conf
from coordination.connections.django_db import atomic_blocks, tenants
from coordination.connections.django_db.deadlines import statement_deadline, translate_timeouts
from coordination.django_tasks import batched_results, results
from coordination.django_tasks.backend_options import PREFIX
from coordination.django_tasks.framework import (
    TASK_MAX_PRIORITY,
    TASK_MIN_PRIORITY,
    InvalidTask,
    Task,
    TaskResult,
    task_enqueued,
)
from coordination.django_tasks.message_body import TENANTS_HEADER, TaskCall, import_task
from coordination.django_tasks.options import options_of
from coordination.django_tasks.unique.enqueuing import UniqueRequest, WaitingTask, join_or_enqueue
from coordination.exceptions import InvalidArgument
from coordination.kernel.json_values import BODY_SETTING, trusted_json
from coordination.queues.api import Queue
from coordination.queues.client import op_ids
from coordination.queues.client.message import Message, encode_message
from coordination.queues.client.publisher import joined_database, publish
from coordination.queues.core.types import BATCH_MAX, PRIORITY_MAX, RESULT_TTL_MS, OutgoingMessage
from coordination.queues.stores.backends import queue_store
from coordination.queues.stores.companions import Companion, with_companion
from coordination.queues.stores.message_encryption import encrypt_batch
from coordination.queues.stores.postgresql.store import PostgreSQLQueues
from coordination.runtime import accepted_work
from coordination.security.project_identity import HEADER, ProjectIdentity, own_identity

logger = logging.getLogger("coordination.django_tasks.backend")  # projects configure it by name

BATCH_CHARACTERS_MAX: Final = 2_000_000
DEFAULT_MESSAGE_PRIORITY: Final = 4
"""The message priority of a task with the default priority."""


class _PublishingBackend(Protocol):
    supports_priority: bool

    @property
    def store(self) -> str: ...
    @property
    def database(self) -> str: ...
    def queue(self, name: str) -> Queue: ...
    def validate_task(self, task: Task[..., Any]) -> None: ...


class TaskPublisher:
    """The steps that `enqueue()`, `enqueue_many()`, follow-ups and retries share."""

    def __init__(self, backend: _PublishingBackend) -> None:
        self._backend = backend

    def check_enqueuable(self, task: Task[..., Any]) -> None:
        """Raise InvalidTask unless a worker could run the task, and enqueue its `on_failure`."""
        self._backend.validate_task(task)
        if import_task(task.module_path).func is not task.func:
            raise InvalidTask(
                f"Importing {task.module_path!r} gives another task, so no worker would find the "
                "one being enqueued. Give each task a unique module-level name."
            )
        if (handler := options_of(task).on_failure) is not None:
            check_follow_up(handler, "on_failure")

    def joined_database(self, queue_name: str) -> str | None:
        """Return the database whose commit would publish a task now, or None outside `atomic()`."""
        within = self._within(atomic_blocks.open_aliases())
        return joined_database(within, self._backend.queue(queue_name).store)

    def enqueue(self, id_: str, call: TaskCall) -> None:
        """Enqueue a new task. On PostgreSQL, one statement saves its message and its row."""
        database = self._backend.database
        open_aliases = atomic_blocks.open_aliases()
        target = self._backend.queue(call["queue"])
        messages = [self._message(id_, call, target.name)]
        is_joined = isinstance(target.store, PostgreSQLQueues)
        insertion = batched_results.insertion(id_, call) if is_joined else None
        _publish(target, messages, op=id_, within=self._within(open_aliases), companion=insertion)
        if insertion is None or insertion.result != "ok":  # the queue outbox does not apply it
            insert = partial(results.insert, results.new_row(id_, call), using=database)
            _insert_separately(insert, open_aliases, using=database)

    def join_or_enqueue(self, id_: str, call: TaskCall) -> WaitingTask:
        """Return a waiting task with the call's unique key, or else enqueue the call."""
        request = UniqueRequest(
            new=WaitingTask(id_, call),
            queue=self._backend.queue(call["queue"]),
            database=self._backend.database,
            within=self.joined_database(call["queue"]),
            enqueue=partial(self.enqueue, id_, call),
        )
        return join_or_enqueue(request)

    def enqueue_all(
        self, calls: Mapping[str, TaskCall], *, within: str, bodies: Mapping[str, str] | None = None
    ) -> None:
        """Enqueue calls that differ only in their arguments, in the transaction open on `within`.

        Both mappings have the ids of the new tasks as keys.
        """
        if (first := next(iter(calls.values()), None)) is None:
            return
        database = self._backend.database
        target = self._backend.queue(first["queue"])
        envelope = self._envelope(first, target.name)
        bodies = bodies or {id_: body_of(call) for id_, call in calls.items()}
        for batch in _batches(bodies):
            messages = [envelope._replace(id=id_, body=body) for id_, body in batch.items()]
            _publish(target, messages, op=op_ids.new(), within=within)
            insert = partial(batched_results.insert_many, calls, batch, using=database)
            _insert_separately(insert, [within], using=database)

    def announce[**P, T](self, id_: str, call: TaskCall, task: Task[P, T]) -> TaskResult[P, T]:
        """Send Django's signal for a task that was enqueued, and return its result."""
        result = results.new_result(id_, call, task)
        task_enqueued.send_robust(sender=type(self._backend), task_result=result)
        return result

    def publish_again(self, message_id: str, call: TaskCall) -> None:
        """Publish a new message for a task, in the open transaction on the results' database."""
        _require_tenant(call)
        target = self._backend.queue(call["queue"])
        messages = [self._message(message_id, call, target.name)]
        with accepted_work.finishing():
            _publish(target, messages, op=op_ids.new(), within=self._backend.database)

    def message_copy(self, message_id: str, call: TaskCall) -> OutgoingMessage:
        """Build a task's message again, as it is stored."""
        _require_tenant(call)
        queue_name = PREFIX + call["queue"]
        (message,) = encrypt_batch([self._message(message_id, call, queue_name)], queue_name)
        return message

    def _within(self, open_aliases: Sequence[str]) -> str | None:
        database = self._backend.database
        return database if database in open_aliases else None

    def _message(self, id_: str, call: TaskCall, queue_name: str) -> OutgoingMessage:
        return self._envelope(call, queue_name)._replace(id=id_, body=body_of(call))

    def _envelope(self, call: TaskCall, queue_name: str) -> OutgoingMessage:
        """Return a task's message without its id and body."""
        priority = message_priority(call["priority"]) if self._backend.supports_priority else 0
        usual = (queue_name, self._backend.store, own_identity(), priority)
        schemas = call.get("tenants")
        run_after = call["run_after"] and datetime.fromisoformat(call["run_after"])
        if schemas or run_after:
            return _encode_envelope(*usual, schemas, run_after)
        return _cached_envelope(*usual)


def check_follow_up(task: Task[..., Any], role: str) -> None:
    """Raise InvalidTask unless a task that follows others can be enqueued exactly once."""
    publisher = getattr(task.get_backend(), "publisher", None)
    if not isinstance(publisher, TaskPublisher):
        raise InvalidTask(
            f"{role}={task.module_path} cannot be enqueued exactly once, because "
            f"TASKS[{task.backend!r}] is not a QueueBackend. Give that task another backend."
        )
    publisher.check_enqueuable(task)


def body_of(call: TaskCall) -> str:
    """Return the body of a task's message. Raises InvalidArgument if it is too large."""
    return trusted_json(
        call,
        what=f"a message for queue {PREFIX + call['queue']!r}",
        bytes_max=conf.current().queues.body_bytes_max,
        setting=BODY_SETTING,
    )


def _publish(
    target: Queue,
    messages: list[OutgoingMessage],
    *,
    op: str,
    within: str | None,
    companion: Companion | None = None,
) -> None:
    publish(
        with_companion(target.store, companion),
        lambda: target.declared,
        messages,
        op=op,
        result_ttl_ms=RESULT_TTL_MS,
        digest="",
        within=within,
        name=target.name,
        given={},
    )


def _require_tenant(call: TaskCall) -> None:
    if tenants.aliases() and "tenants" not in call:
        raise InvalidArgument(
            f"Task {call['task']} was enqueued by a release that did not save its tenant with "
            "its result. Redrive its dead letter, or enqueue a new task."
        )


def _encode_envelope(
    queue_name: str,
    store: str,
    sender: ProjectIdentity,
    priority: int,
    schemas: Mapping[str, str] | None = None,
    run_after: datetime | None = None,
) -> OutgoingMessage:
    headers: dict[str, Any] = {HEADER: sender.text()}
    if schemas:
        headers[TENANTS_HEADER] = schemas
    if run_after is not None and run_after.tzinfo is None:
        # A naive time is in TIME_ZONE, whichever zone the request has activated.
        run_after = run_after.replace(tzinfo=timezone.get_default_timezone())
    message = Message(None, headers=headers, priority=priority, eta=run_after)
    capabilities = queue_store(store).capabilities
    return encode_message(message, "", queue=queue_name, store=store, capabilities=capabilities)


_cached_envelope = conf.cached(_encode_envelope)


def message_priority(priority: int) -> int:
    """Map a task priority (-100 to 100) to a message priority (0 to 9).

    Close priorities can map to the same one, but positive priorities always run before 0 and
    negative ones after it.
    """
    if priority > 0:
        return DEFAULT_MESSAGE_PRIORITY + math.ceil(
            priority * (PRIORITY_MAX - DEFAULT_MESSAGE_PRIORITY) / TASK_MAX_PRIORITY
        )
    return DEFAULT_MESSAGE_PRIORITY - math.ceil(
        priority * DEFAULT_MESSAGE_PRIORITY / TASK_MIN_PRIORITY
    )


def _batches(bodies: Mapping[str, str]) -> Iterator[dict[str, str]]:
    """Split the bodies of messages into batches that one statement can take."""
    batch: dict[str, str] = {}
    characters = 0
    for id_, body in bodies.items():
        characters += len(body)
        if batch and (len(batch) == BATCH_MAX or characters > BATCH_CHARACTERS_MAX):
            yield batch
            batch, characters = {}, len(body)
        batch[id_] = body
    yield batch


def _insert_separately(
    insert: Callable[[], object], open_aliases: Sequence[str], *, using: str
) -> None:
    """Insert the rows of published tasks, in the open transaction or after its commit."""
    if using in open_aliases:
        with translate_timeouts(using):
            insert()
    elif open_aliases:
        # Not a partial: Django logs the `__qualname__` of a hook that raises.
        transaction.on_commit(
            lambda: _insert_or_log(insert, using=using), using=open_aliases[0], robust=True
        )
    else:
        _insert_or_log(insert, using=using)


def _insert_or_log(insert: Callable[[], object], *, using: str) -> None:
    """Insert the rows of enqueued tasks, and log any error instead of raising it.

    Raising would make the caller think that a task was not enqueued, although its message is
    published. If the result row is missing, the worker inserts it when the task starts.
    """
    try:
        with statement_deadline(using):
            insert()
    except Exception as error:  # noqa: BLE001
        logger.warning(
            "Could not save the result row of a task; it will be created when the task starts: %s",
            error,
        )
