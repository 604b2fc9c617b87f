"""The `TASKS` backend: publishes each task as a message when the surrounding transaction
commits.
"""

from __future__ import annotations

from collections.abc import Iterator, Mapping, Sequence
from functools import cached_property
from typing import Any, cast

from django.core.checks import CheckMessage, Error
from django.core.exceptions import ImproperlyConfigured

from coordination import conf, registry
from coordination.connections.django_db.deadlines import translate_connection_errors
from coordination.django_tasks import results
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
    BaseTaskBackend,
    Task,
    TaskResult,
    is_heard,
    task_backends,
    task_enqueued,
)
from coordination.django_tasks.message_body import UNIQUE, TaskCall, serialize_call
from coordination.django_tasks.options import options_of
from coordination.django_tasks.publishing import TaskPublisher
from coordination.django_tasks.unique.keys import key_digest
from coordination.exceptions import CoordinationError, InvalidArgument
from coordination.kernel.settings import validators
from coordination.kernel.suggestions import unknown_message
from coordination.queues.api import Queue
from coordination.queues.client import op_ids
from coordination.queues.core.types import ALL_CAPABILITIES, Capability
from coordination.queues.declared_consumers import validate_queue_options
from coordination.queues.stores.backends import queue_store
from coordination.queues.stores.declaration_cache import set_options_in_code
from coordination.runtime import hand_overs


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
        self.publisher = TaskPublisher(self)
        self._configured_queues: set[str] = set()
        try:
            capabilities = queue_store(self.store).capabilities
        except CoordinationError, ImproperlyConfigured:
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

    def enqueue[**P, T](
        self, task: Task[P, T], args: Sequence[Any], kwargs: Mapping[str, Any]
    ) -> TaskResult[P, T]:
        """Enqueue the task when the surrounding `atomic()` commits, or at once outside a
        transaction. For a unique task, return the result of an equal one that is waiting, if any.

        Raises InvalidTask, or TypeError or ValueError for arguments that are not JSON-serializable;
        nothing is enqueued then. Also raises the errors of `Queue.publish`.
        """
        self.publisher.check_enqueuable(task)
        call = serialize_call(task, args, kwargs)
        # Do everything that can fail before publishing, or the caller would enqueue the task twice.
        result = results.new_result(op_ids.new(), call, task)
        template = options_of(task).unique
        if template is None:
            self.publisher.enqueue(result.id, call)
        else:
            digest = key_digest(template, call, args, kwargs)
            found = self.publisher.join_or_enqueue(result.id, {**call, UNIQUE: digest})
            if found.id != result.id:
                return cast("TaskResult[P, T]", results.joined_result(found.id, found.call))
        if is_heard(task_enqueued):
            task_enqueued.send_robust(sender=type(self), task_result=result)
        return result

    def publish_again(self, message_id: str, call: TaskCall) -> None:
        """Publish a new message for a task, in the open transaction on `database`."""
        self.publisher.publish_again(message_id, call)

    def get_result(self, result_id: str) -> TaskResult[..., Any]:
        """Return a task's result. Raises TaskResultDoesNotExist if it is unknown or has been
        pruned.
        """
        with translate_connection_errors(self.database):
            result = results.find(result_id, using=self.database)
        hand_overs.mark()
        return result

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
