"""The `TASKS` backend: publishes each task as a message when the surrounding transaction
commits.
"""

from __future__ import annotations

import logging
import math
from collections.abc import Callable, Iterator, Mapping, Sequence
from datetime import datetime
from functools import cached_property, partial
from typing import Any, Final, ParamSpec, TypeVar, cast

from django.core.checks import CheckMessage, Error
from django.core.exceptions import ImproperlyConfigured
from django.db import transaction
from django.utils import timezone

from coordination import conf, registry
from coordination.connections.django_db import atomic_blocks, tenants
from coordination.connections.django_db.deadlines import (
    statement_deadline,
    translate_connection_errors,
    translate_timeouts,
)
from coordination.django_tasks import batched_results, results
from coordination.django_tasks.backend_options import (
    OPTIONS,
    PREFIX,
    options_by_queue,
    queue_options,
    retried_errors,
    worker_options,
)
from coordination.django_tasks.framework import (
    DEFAULT_TASK_QUEUE_NAME,
    TASK_MAX_PRIORITY,
    TASK_MIN_PRIORITY,
    BaseTaskBackend,
    InvalidTask,
    Task,
    TaskResult,
    task_backends,
    task_enqueued,
)
from coordination.django_tasks.message_body import (
    TENANTS_HEADER,
    UNIQUE,
    TaskCall,
    import_task,
    serialize_call,
)
from coordination.django_tasks.options import options_of
from coordination.django_tasks.unique.enqueuing import UniqueRequest, WaitingTask, join_or_enqueue
from coordination.django_tasks.unique.keys import key_digest
from coordination.exceptions import CoordinationError, InvalidArgument
from coordination.kernel.json_values import BODY_SETTING, trusted_json
from coordination.kernel.settings import validators
from coordination.kernel.suggestions import unknown_message
from coordination.queues.api import Queue
from coordination.queues.client import op_ids
from coordination.queues.client.message import Message, encode_message
from coordination.queues.client.publisher import joined_database, publish
from coordination.queues.core.types import (
    ALL_CAPABILITIES,
    BATCH_MAX,
    PRIORITY_MAX,
    RESULT_TTL_MS,
    Capability,
    OutgoingMessage,
)
from coordination.queues.declared_consumers import validate_queue_options
from coordination.queues.stores.backends import queue_store
from coordination.queues.stores.companions import with_companion
from coordination.queues.stores.declaration_cache import set_options_in_code
from coordination.queues.stores.message_encryption import encrypt_batch
from coordination.queues.stores.postgresql.store import PostgreSQLQueues
from coordination.security.project_identity import HEADER, ProjectIdentity, own_identity

P = ParamSpec("P")
T = TypeVar("T")

logger = logging.getLogger(__name__)

BATCH_CHARACTERS_MAX: Final = 2_000_000
DEFAULT_MESSAGE_PRIORITY: Final = 4
"""The message priority of a task with the default priority."""


class QueueBackend(BaseTaskBackend):
    """A backend for Django's `TASKS` setting that enqueues each task as a Concord queue message.

    All its queues are in one store: the one named in OPTIONS["USING"], or else the store to which
    the queue `tasks.default` is routed.
    """

    supports_async_task = True
    supports_get_result = True

    def __init__(self, alias: str, params: dict[str, Any]) -> None:
        """Create the backend from an entry of `TASKS`, without any I/O."""
        super().__init__(alias, params)
        self._configured_queues: set[str] = set()
        try:
            capabilities = queue_store(self.store).capabilities
        except (CoordinationError, ImproperlyConfigured):
            # tasks are declared at import time, so `check` and `enqueue` report the error
            capabilities = ALL_CAPABILITIES
        self.supports_defer = Capability.DELAY in capabilities
        self.supports_priority = Capability.PRIORITY in capabilities

    @cached_property
    def store(self) -> str:
        """The alias of the queues' store. Raises InvalidArgument if it is not configured."""
        default_queue = PREFIX + DEFAULT_TASK_QUEUE_NAME
        return registry.route("queue", default_queue, using=self.options.get("USING"))

    @cached_property
    def database(self) -> str:
        """The alias of the results' database: the store's, or else `TRANSACTIONS["USING"]`."""
        return queue_store(self.store).database or conf.current().transactions.using

    def accepted_nodes(self) -> Sequence[str]:
        """Return the patterns of the other projects' nodes whose tasks this project runs."""
        try:
            return validators.texts(self.options.get("ACCEPT_FROM") or (), "OPTIONS['ACCEPT_FROM']")
        except validators.SettingsError as error:
            raise ImproperlyConfigured(str(error)) from None

    def queue(self, name: str) -> Queue:
        """Return the Concord queue for tasks with this `queue_name`."""
        if name not in self._configured_queues:
            set_options_in_code(self.store, PREFIX + name, self._queue_fields(name))
            self._configured_queues.add(name)
        return Queue(PREFIX + name, using=self.store, given={})

    def enqueue(
        self, task: Task[P, T], args: Sequence[Any], kwargs: Mapping[str, Any]
    ) -> TaskResult[P, T]:
        """Enqueue the task when the surrounding `atomic()` commits, or at once outside a
        transaction. For a unique task, return the result of an equal one that is waiting, if any.

        Raises InvalidTask, or TypeError or ValueError for arguments that are not JSON-serializable;
        nothing is enqueued then. Also raises the errors of `Queue.publish`.
        """
        self._check_enqueuable(task)
        call = serialize_call(task, args, kwargs)
        # Do everything that can fail before publishing, or the caller would enqueue the task twice.
        result = results.new_result(op_ids.new(), call, task)
        template = options_of(task).unique
        if template is None:
            self._enqueue_new(result.id, call)
        else:
            digest = key_digest(template, call, args, kwargs)
            found = self._join_or_enqueue(result.id, {**call, UNIQUE: digest})
            if found.id != result.id:
                return cast("TaskResult[P, T]", results.joined_result(found.id, found.call))
        task_enqueued.send_robust(sender=type(self), task_result=result)
        return result

    def _check_enqueuable(self, task: Task[..., Any]) -> None:
        """Raise InvalidTask unless a worker could run the task, and enqueue its `on_failure`."""
        self.validate_task(task)
        if import_task(task.module_path).func is not task.func:
            raise InvalidTask(
                f"Importing {task.module_path!r} gives another task, so no worker would find the "
                "one being enqueued. Give each task a unique module-level name."
            )
        if (handler := options_of(task).on_failure) is not None:
            self._of_follow_up(handler, "on_failure")._check_enqueuable(handler)

    @staticmethod
    def _of_follow_up(task: Task[..., Any], role: str) -> QueueBackend:
        """Return the backend of a task that follows others. Raises InvalidTask for another kind."""
        backend = task.get_backend()
        if not isinstance(backend, QueueBackend):
            raise InvalidTask(
                f"{role}={task.module_path} cannot be enqueued exactly once, because "
                f"TASKS[{task.backend!r}] is not a QueueBackend. Give that task another backend."
            )
        return backend

    def _joined_database(self, queue_name: str) -> str | None:
        """Return the database whose commit would publish a task now, or None outside `atomic()`."""
        within = self._within(atomic_blocks.open_aliases())
        return joined_database(within, self.queue(queue_name).store)

    def _join_or_enqueue(self, id_: str, call: TaskCall) -> WaitingTask:
        """Return a waiting task with the call's unique key, or else enqueue the call."""
        request = UniqueRequest(
            new=WaitingTask(id_, call),
            queue=self.queue(call["queue"]),
            database=self.database,
            within=self._joined_database(call["queue"]),
            enqueue=partial(self._enqueue_new, id_, call),
        )
        return join_or_enqueue(request)

    def _body_of(self, call: TaskCall) -> str:
        """Return the body of a task's message. Raises InvalidArgument if it is too large."""
        return trusted_json(
            call,
            what=f"a message for queue {PREFIX + call['queue']!r}",
            bytes_max=conf.current().queues.body_bytes_max,
            setting=BODY_SETTING,
        )

    def _enqueue_calls(
        self, calls: Mapping[str, TaskCall], *, within: str, bodies: Mapping[str, str] | None = None
    ) -> None:
        """Enqueue calls that differ only in their arguments, in the transaction open on `within`.

        Both mappings have the ids of the new tasks as keys.
        """
        if (first := next(iter(calls.values()), None)) is None:
            return
        target = self.queue(first["queue"])
        envelope = self._envelope(first, target.name)
        bodies = bodies or {id_: self._body_of(call) for id_, call in calls.items()}
        for batch in _batches(bodies):
            publish(
                target.store,
                lambda: target.declared,
                [envelope._replace(id=id_, body=body) for id_, body in batch.items()],
                op=op_ids.new(),
                result_ttl_ms=RESULT_TTL_MS,
                digest="",
                within=within,
                name=target.name,
                given={},
            )
            insert = partial(batched_results.insert_many, calls, batch, using=self.database)
            _insert_separately(insert, [within], using=self.database)

    def _announce(self, id_: str, call: TaskCall, task: Task[P, T]) -> TaskResult[P, T]:
        """Send Django's signal for a task that was enqueued, and return its result."""
        result = results.new_result(id_, call, task)
        task_enqueued.send_robust(sender=type(self), task_result=result)
        return result

    def publish_again(self, message_id: str, call: TaskCall) -> None:
        """Publish a new message for a task, in the open transaction on `database`."""
        _require_tenant(call)
        self._publish(message_id, call, self.database, is_new=False)

    def _message_copy(self, message_id: str, call: TaskCall) -> OutgoingMessage:
        """Build a task's message again, as it is stored."""
        _require_tenant(call)
        queue_name = PREFIX + call["queue"]
        (message,) = encrypt_batch([self._message(message_id, call, queue_name)], queue_name)
        return message

    def get_result(self, result_id: str) -> TaskResult[..., Any]:
        """Return a task's result. Raises TaskResultDoesNotExist if it is unknown or has been
        pruned.
        """
        with translate_connection_errors(self.database):
            return results.find(result_id, using=self.database)

    def check(self, **kwargs: Any) -> list[CheckMessage]:
        """Run Django's checks, and report E070 if the settings make it impossible to enqueue."""
        return [*super().check(**kwargs), *self._settings_errors()]

    def _settings_errors(self) -> Iterator[CheckMessage]:
        where = f"TASKS[{self.alias!r}]"
        for option in self.options:
            if option not in OPTIONS:
                message = unknown_message("option", option, OPTIONS)
                yield Error(f"{where}['OPTIONS']: {message}", id="concord.E070")
        try:
            self.accepted_nodes()
            worker_options(self)
            retried_errors(self)
            names = self.queues or [DEFAULT_TASK_QUEUE_NAME]
            for name in sorted({*names, *options_by_queue(self.options, self.queues)}):
                self.queue(name)
                worker_options(self, name)
                retried_errors(self, name)
                self._require_same_options(name)
        except (CoordinationError, ImproperlyConfigured) as error:
            yield Error(f"{where}: {error}", id="concord.E070")

    def _queue_fields(self, name: str) -> dict[str, Any]:
        given = queue_options(self.options, self.queues, name)
        return validate_queue_options(PREFIX + name, self.store, given)

    def _require_same_options(self, name: str) -> None:
        """Raise InvalidArgument if another backend gives the same queue other options."""
        fields = self._queue_fields(name)
        for other in task_backends.all():
            if not isinstance(other, QueueBackend) or (other.queues and name not in other.queues):
                continue
            try:
                differs = other.store == self.store and other._queue_fields(name) != fields
            except CoordinationError:
                continue  # that backend's own check reports it
            if differs and other.alias != self.alias:
                raise InvalidArgument(
                    f"TASKS[{other.alias!r}] uses the queue {name!r} too, with other options. Give "
                    "the two backends the same options or different QUEUES."
                )

    def _within(self, open_aliases: Sequence[str]) -> str | None:
        return self.database if self.database in open_aliases else None

    def _enqueue_new(self, id_: str, call: TaskCall) -> None:
        open_aliases = atomic_blocks.open_aliases()
        if not self._publish(id_, call, self._within(open_aliases), is_new=True):
            insert = partial(results.insert, results.new_row(id_, call), using=self.database)
            _insert_separately(insert, open_aliases, using=self.database)

    def _publish(self, id_: str, call: TaskCall, within: str | None, *, is_new: bool) -> bool:
        """Publish a task's message. Return whether the same statement has inserted its row."""
        target = self.queue(call["queue"])
        store = target.store
        message = self._message(id_, call, target.name)
        is_joined = is_new and isinstance(store, PostgreSQLQueues)
        insertion = batched_results.insertion(id_, call) if is_joined else None
        publish(
            with_companion(store, insertion),
            lambda: target.declared,
            [message],
            op=id_ if is_new else op_ids.new(),
            result_ttl_ms=RESULT_TTL_MS,
            digest="",
            within=within,
            name=target.name,
            given={},
        )
        return insertion is not None and insertion.result == "ok"  # the outbox does not apply it

    def _message(self, id_: str, call: TaskCall, queue_name: str) -> OutgoingMessage:
        return self._envelope(call, queue_name)._replace(id=id_, body=self._body_of(call))

    def _envelope(self, call: TaskCall, queue_name: str) -> OutgoingMessage:
        """Return a task's message without its id and body."""
        priority = message_priority(call["priority"]) if self.supports_priority else 0
        usual = (queue_name, self.store, own_identity(), priority)
        schemas = call.get("tenants")
        run_after = call["run_after"] and datetime.fromisoformat(call["run_after"])
        if schemas or run_after:
            return _encode_envelope(*usual, schemas, run_after)
        return _cached_envelope(*usual)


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
