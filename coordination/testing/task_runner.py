"""Run a test's waiting tasks in its own thread, with the worker's handler.

The worker's batches and heartbeats are left out. They need other threads and connections,
which cannot see the rows of a `TestCase`.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Callable, Sequence
from functools import partial
from typing import Any

from django.db import connections

from coordination.django_tasks import due_requests, results
from coordination.django_tasks.backend import QueueBackend
from coordination.django_tasks.backend_options import PREFIX, retried_errors, worker_options
from coordination.django_tasks.follow_ups import group_sweeper
from coordination.django_tasks.framework import TaskResult
from coordination.django_tasks.heartbeats_and_pruning import ResultMaintainer
from coordination.django_tasks.message_body import is_call
from coordination.django_tasks.tables import TaskRow
from coordination.django_tasks.task_handler import TaskHandler
from coordination.queues.api import Delivery, Queue
from coordination.queues.client import acknowledgements
from coordination.queues.client.attempt import HandlerAttempt
from coordination.queues.client.execution.attempt_runner import AttemptRunner
from coordination.queues.client.handler_failures import capture_after_success
from coordination.queues.client.outage_memory import OutageMemory
from coordination.queues.core.resent_ids import original_of
from coordination.queues.core.types import SettleAction, Settlement
from coordination.queues.stores.publishing import Publication
from coordination.testing import commits, delays
from coordination.testing.late_deliveries import reserve_next
from coordination.testing.task_attempts import supervised


class TaskRunner:
    """One call of `Sandbox.run_tasks`."""

    def __init__(
        self,
        backends: Sequence[QueueBackend],
        publications: Sequence[Publication],
        *,
        limit: int,
        max_runs: int,
    ) -> None:
        self._backends = backends
        self._publications = publications
        self._limit = limit
        self._max_runs = max_runs
        self._started: dict[str, str] = {}
        """The database of each started task's result, by its id."""
        self._queues: dict[tuple[str, str], Queue] = {}
        self._publications_read = 0
        self._enqueued_by_tasks = 0
        self._runs: Counter[str] = Counter()
        self._outages = OutageMemory()
        self._timeline = delays.Timeline()

    def run(self) -> list[TaskResult[..., Any]]:
        """Run tasks until none is waiting, and return their results."""
        commits.relay_outboxes()
        self._read_publications()
        for backend in self._backends:
            due_requests.apply_remaining(backend)  # a `TestCase` runs no commit hooks
            for name in _queues_with_results(backend):  # `setUpTestData` leaves no publications
                self._add_queue(backend.store, PREFIX + name)
        steps = self._run_one_of_each_queue, self._finish_groups, self._skip_next_delay
        while any(step() for step in steps) or self._relay_rest():
            pass
        return [results.find(id_, using=using) for id_, using in self._started.items()]

    def _read_publications(self) -> int:
        """Add the queues of the tasks that were enqueued since the last call, and count those."""
        new = self._publications[self._publications_read :]
        self._publications_read += len(new)
        count = 0
        for publication in new:
            self._add_queue(publication.store, publication.queue)
            if (publication.store, publication.queue) in self._queues:
                count += len(publication.messages)
        return count

    def _add_queue(self, store: str, name: str) -> None:
        if (store, name) not in self._queues and (serving := self._backends_of(store, name)):
            self._queues[store, name] = serving[0].queue(name.removeprefix(PREFIX))

    def _backends_of(self, store: str, name: str) -> list[QueueBackend]:
        return [backend for backend in self._backends if _serves(backend, store, name)]

    def _run_one_of_each_queue(self) -> bool:
        has_run = False
        for queue in list(self._queues.values()):
            for delivery in reserve_next(queue, awaits_delayed=True):
                self._run_attempt(delivery)
                has_run = True
        return has_run

    def _finish_groups(self) -> bool:
        """Enqueue the final steps that are due, as a worker's thread or the sweeper would."""
        return group_sweeper.finish_all() > 0 and self._relay_rest()

    def _skip_next_delay(self) -> bool:
        queues = [queue for queue in self._queues.values() if not queue.stats().consuming_paused]
        return self._timeline.advance(queues)

    def _relay_rest(self) -> bool:
        """Relay the tasks that no task's hook has relayed, such as those of a signal receiver."""
        commits.relay_outboxes()
        count = self._read_publications()
        self._enqueued_by_tasks += count
        return count > 0

    def _run_attempt(self, delivery: Delivery) -> None:
        handler = self._handler_of(delivery)
        if excess := self._exceeded_limit(delivery.id, handler.label(delivery)):
            _settle(delivery, Settlement(delivery.receipt, SettleAction.RELEASE))
            raise AssertionError(excess)
        self._runs[delivery.id] += 1
        attempt = HandlerAttempt(delivery)
        self._outages.recall(attempt, handler)
        with supervised(attempt, timeout_s=handler.timeout_s):
            settlement = _SandboxAttemptRunner(handler).run(attempt)
        self._outages.remember(attempt, handler, settlement)
        if settlement is not None:
            runs = self._runs[delivery.id]
            parked = self._timeline.park(delivery.queue, delivery.id, settlement, runs=runs)
            _settle(delivery, parked)
        if handler.interruption is not None:
            raise handler.interruption
        self._enqueued_by_tasks += self._read_publications()

    def _handler_of(self, delivery: Delivery) -> _SandboxHandler:
        """Prefer the task's own backend, since several may share its queue."""
        queue = delivery.queue
        alias = delivery.body["backend"] if is_call(delivery.body) else None
        own = [backend for backend in self._backends if backend.alias == alias]
        backend, *_ = own or self._backends_of(queue.store.alias, queue.name)
        return _SandboxHandler(backend, queue.name.removeprefix(PREFIX), self._started)

    def _exceeded_limit(self, id_: str, task: str) -> str | None:
        if self._runs[id_] >= self._max_runs:
            return (
                f"Task {task} ({original_of(id_)}) is still waiting after {self._max_runs} runs. "
                "It may always raise Postpone, or need a lock that the test holds. If this many "
                "runs are expected, pass a higher max_runs."
            )
        if self._enqueued_by_tasks > self._limit:
            return (
                f"Tasks have enqueued more than {self._limit} further tasks, and {task} is next. "
                "They may be in an endless loop. If this many are expected, pass a higher limit."
            )
        return None


class _SandboxHandler(TaskHandler):
    """The worker's handler, for a thread that may be inside the transaction of a `TestCase`."""

    def __init__(self, backend: QueueBackend, queue_name: str, started: dict[str, str]) -> None:
        maintainer = ResultMaintainer(backend.database)
        maintainer.shutdown.set()  # a test must not wait for the end of an outage
        atomic = worker_options(backend, queue_name).atomic
        retry_on = retried_errors(backend, queue_name)
        super().__init__(maintainer, backend.accepted_nodes(), atomic=atomic, retry_on=retry_on)
        self.timeout_s = worker_options(backend, queue_name).timeout
        self._database = backend.database
        self._started = started
        self.interruption: BaseException | None = None
        """An exception that is meant for the test, such as that of Ctrl-C or `pytest.fail()`."""

    def call_task(self, attempt: HandlerAttempt, run: Callable[[], bool], *, what: str) -> bool:
        delivery = attempt.delivery
        self._started[original_of(delivery.id)] = self._database
        log_error = partial(capture_after_success, delivery=delivery, step="on_commit hook")
        try:
            with commits.like_autocommit(log_error if self.atomic else None):
                return super().call_task(attempt, run, what=what)
        except BaseException as error:
            if not isinstance(error, Exception | SystemExit):
                self.interruption = error
            raise


class _SandboxAttemptRunner(AttemptRunner):
    def check_connections(self) -> None:
        """Keep the test's connections whatever their age, unless the task may have broken them."""
        for connection in connections.all(initialized_only=True):
            if connection.errors_occurred and not connection.in_atomic_block:
                connection.close_if_unusable_or_obsolete()


def _serves(backend: QueueBackend, store: str, name: str) -> bool:
    if backend.store != store or not name.startswith(PREFIX):
        return False
    return not backend.queues or name.removeprefix(PREFIX) in backend.queues


def _queues_with_results(backend: QueueBackend) -> list[str]:
    rows = TaskRow.objects.using(backend.database).filter(call__backend=backend.alias)
    return sorted({call["queue"] for call in rows.values_list("call", flat=True)})


def _settle(delivery: Delivery, settlement: Settlement) -> None:
    queue = delivery.queue
    acknowledgements.try_settle(queue.store, queue.declared, [settlement])
