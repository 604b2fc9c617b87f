"""The backend that `TASKS` names: tasks become messages, with the commit around them."""

from __future__ import annotations

import logging
import math
from collections.abc import Iterator, Mapping, Sequence
from functools import cached_property, partial
from typing import Any, Final, ParamSpec, TypeVar

from django.core.checks import CheckMessage, Error
from django.core.exceptions import ImproperlyConfigured
from django.db import transaction
from django.utils import timezone

from coordination import conf, registry
from coordination.connections import blocks, tenants
from coordination.connections.deadlines import bounded
from coordination.django_tasks import results
from coordination.django_tasks.calls import TENANTS_HEADER, found, written
from coordination.django_tasks.framework import (
    DEFAULT_TASK_QUEUE_NAME,
    TASK_MAX_PRIORITY,
    TASK_MIN_PRIORITY,
    BaseTaskBackend,
    InvalidTask,
    Task,
    TaskResult,
    task_enqueued,
)
from coordination.django_tasks.tables import TaskRow
from coordination.exceptions import CoordinationError
from coordination.kernel.nearest import unknown_message
from coordination.queues.api import Queue, queue
from coordination.queues.stores import queue_store
from coordination.queues.types import EVERYTHING, PRIORITY_MAX, Capability

P = ParamSpec("P")
T = TypeVar("T")

logger = logging.getLogger(__name__)

PREFIX: Final = "tasks."
"""Before the name of a task's queue: other messages are none of its workers' business."""
OPTIONS: Final = ("USING",)
DEFAULT_LEVEL: Final = 4
"""Priority of the message of a task that has none."""


class QueueBackend(BaseTaskBackend):
    """Tasks in the queues of one store: that of OPTIONS["USING"], else of queue `tasks.default`."""

    supports_async_task = True
    supports_get_result = True

    def __init__(self, alias: str, params: dict[str, Any]) -> None:
        """As Django makes it, of an entry of `TASKS`; nothing is sent."""
        super().__init__(alias, params)
        try:
            able = queue_store(self.store).capabilities
        except (CoordinationError, ImproperlyConfigured):
            able = EVERYTHING  # tasks are declared by import: `check` tells of it, and `enqueue`
        self.supports_defer = Capability.DELAY in able
        self.supports_priority = Capability.PRIORITY in able

    @cached_property
    def store(self) -> str:
        """Alias of the store of all its queues. Raises InvalidArgument."""
        first = PREFIX + DEFAULT_TASK_QUEUE_NAME
        return registry.route("queue", first, using=self.options.get("USING"))

    @cached_property
    def database(self) -> str:
        """Where results are: with the messages, or in the coordinator's database."""
        return queue_store(self.store).database or conf.current().transactions.using

    def queue(self, name: str) -> Queue:
        """The queue in which tasks with this `queue_name` are messages."""
        return queue(PREFIX + name, using=self.store)

    def enqueue(
        self, task: Task[P, T], args: Sequence[Any], kwargs: Mapping[str, Any]
    ) -> TaskResult[P, T]:
        """Have it performed after the commit of the `atomic()` around, or at once where is none.

        Raises InvalidTask, and TypeError or ValueError for arguments that are no JSON: nothing was
        done then. Otherwise as `Queue.publish`.
        """
        self.validate_task(task)
        if found(task.module_path).func is not task.func:
            raise InvalidTask(
                f"{task.module_path!r} is another task: no worker would find this one."
            )
        call = written(task, args, kwargs)
        opened, using = blocks.entered(), self.database
        within = using if using in opened else None
        # Whatever can fail comes first: after an error the caller would enqueue the task again.
        row = results.ready("", call)
        row.pk = self.queue(task.queue_name).publish(call, within=within, **self._options(task))
        if opened and within is None:
            transaction.on_commit(partial(_enter, row, using=using), using=opened[0], robust=True)
        elif opened:
            results.enter(row, using=using)
        else:
            _enter(row, using=using)
        result = results.told(row, task)
        task_enqueued.send_robust(sender=type(self), task_result=result)
        return result

    def get_result(self, result_id: str) -> TaskResult[..., Any]:
        """How a task stands. Raises TaskResultDoesNotExist, also when it was forgotten."""
        return results.find(result_id, using=self.database)

    def check(self, **kwargs: Any) -> list[CheckMessage]:
        """E070: no task could be enqueued with these settings."""
        return [*super().check(**kwargs), *self._faults()]

    def _faults(self) -> Iterator[CheckMessage]:
        where = f"TASKS[{self.alias!r}]"
        for option in self.options:
            if option not in OPTIONS:
                said = unknown_message("option", option, OPTIONS)
                yield Error(f"{where}['OPTIONS']: {said}", id="concord.E070")
        try:
            for name in sorted(self.queues) or [DEFAULT_TASK_QUEUE_NAME]:
                self.queue(name)
        except (CoordinationError, ImproperlyConfigured) as error:
            yield Error(f"{where}: {error}", id="concord.E070")

    def _options(self, task: Task[..., Any]) -> dict[str, Any]:
        """Of its message."""
        options: dict[str, Any] = {}
        if schemas := tenants.schemas():
            options["headers"] = {TENANTS_HEADER: schemas}
        if self.supports_priority:
            options["priority"] = level(task.priority)
        if task.run_after is not None:
            # A naive time is in TIME_ZONE, whichever zone the request has activated.
            zone = task.run_after.tzinfo or timezone.get_default_timezone()
            options["eta"] = task.run_after.replace(tzinfo=zone)
        return options


def level(priority: int) -> int:
    """A priority from -100 to 100 as one of a message, 0 to 9.

    There are fewer of these, so that near ones may be the same. All above 0 come before 0, and all
    below it later.
    """
    if priority > 0:
        return DEFAULT_LEVEL + math.ceil(
            priority * (PRIORITY_MAX - DEFAULT_LEVEL) / TASK_MAX_PRIORITY
        )
    return DEFAULT_LEVEL - math.ceil(priority * DEFAULT_LEVEL / TASK_MIN_PRIORITY)


def _enter(row: TaskRow, *, using: str) -> None:
    """Enter what is enqueued already: an error would say that it is not. Its worker enters it."""
    try:
        with bounded(using):
            results.enter(row, using=using)
    except Exception as error:  # noqa: BLE001
        logger.warning("task %s has no result before it is begun: %s", row.pk, error)
