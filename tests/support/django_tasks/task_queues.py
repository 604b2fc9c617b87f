"""A `QueueBackend` on each kind of store, and a way to run its tasks."""

from __future__ import annotations

import json
import secrets
import signal
import threading
from collections.abc import Callable
from functools import partial

import pytest
from django.db import connections
from pytest_django import Settings

from coordination import failpoints
from coordination.django_tasks.backend import QueueBackend
from coordination.django_tasks.framework import task_backends
from coordination.django_tasks.heartbeats_and_pruning import ResultMaintainer
from coordination.django_tasks.task_handler import TaskHandler
from coordination.django_tasks.worker import run_worker
from coordination.queues.api import Queue
from coordination.queues.client import acknowledgements
from coordination.queues.client.attempt import HandlerAttempt
from coordination.queues.client.consumer_options import ConsumerOptions
from coordination.queues.client.execution.attempt_runner import AttemptRunner
from coordination.queues.client.execution.settler import MessageSettler
from coordination.queues.client.lease_renewal import MessageLeaseRenewer
from tests.support.queues import agents
from tests.support.queues.consumption import balanced, one
from tests.support.waiting import until

Backend = Callable[[str], QueueBackend]


@pytest.fixture
def backend(settings: Settings) -> Backend:
    """Configure the default task backend with a given store."""

    def made(using: str) -> QueueBackend:
        settings.TASKS = {
            "default": {
                "BACKEND": "coordination.django_tasks.QueueBackend",
                "QUEUES": [],
                "OPTIONS": {"USING": using},
            }
        }
        found = task_backends["default"]
        assert isinstance(found, QueueBackend)
        return found

    return made


@pytest.fixture(params=["postgresql", "redis", "sqlite"])
def anywhere(request: pytest.FixtureRequest, backend: Backend) -> QueueBackend:
    return backend(request.getfixturevalue(f"{request.param}_queues"))


@pytest.fixture(params=["postgresql", "redis", "sqlite", "rabbitmq"])
def every_store(request, backend):
    return backend(request.getfixturevalue(f"{request.param}_queues"))


@pytest.fixture(params=["postgresql", "sqlite"])
def either(request, backend):
    return backend(request.getfixturevalue(f"{request.param}_queues"))


@pytest.fixture
def database(postgresql_queues: str, backend: Backend) -> QueueBackend:
    return backend(postgresql_queues)


@pytest.fixture
def name() -> str:
    return secrets.token_hex(6)


@pytest.fixture
def worker(name, tmp_path):
    """Start a forked worker with these options."""
    started = []

    def start(backend, *, interrupt_after_s=None, **options):
        chosen = ConsumerOptions().changed(options)
        run = partial(run_worker, backend, {name: chosen}, interrupt_after_s=interrupt_after_s)
        connections.close_all()
        started.append(agents.start(tmp_path / "log", lambda _: run()))
        return started[-1]

    yield start
    for agent in started:
        agent.kill()


def finished(result):
    until(lambda: result.refresh() or result.is_finished)
    return result


def fork_until(point, call, folder, number=signal.SIGKILL):
    """Run `call` in a child that sends itself a signal at a failpoint. Return the child then."""

    def work(_):
        failpoints._directory = str(folder)
        call()

    (folder / f"{point}.arm").write_text(json.dumps({"action": "kill", "signal": int(number)}))
    connections.close_all()
    agent = agents.start(folder / "log", work)
    until((folder / f"{point}.fired").exists)
    return agent


def run_all_tasks(backend: QueueBackend, q: Queue) -> None:
    """Run tasks as `Queue.run` would, until the queue is empty."""
    runner = AttemptRunner(TaskHandler(ResultMaintainer(backend.database)))
    while q.stats().held:
        if outcome := runner.run(HandlerAttempt(one(q))):
            acknowledgements.settle(q.store, q.declared, [outcome._replace(delay_ms=0)])
    balanced(q)


def attempt_next(backend, name, *, count=1, **options):
    """Run the next tasks in this thread, and settle them as one batch."""
    q = backend.queue(name)
    handler = TaskHandler(ResultMaintainer(backend.database), **options)
    attempts = [HandlerAttempt(one(q)) for _ in range(count)]
    handler.before_dispatch(attempts)
    outcomes = {attempt: AttemptRunner(handler).run(attempt) for attempt in attempts}
    unsettled = {attempt: outcome for attempt, outcome in outcomes.items() if outcome}
    if unsettled:
        stopped = threading.Event()
        stopped.set()  # or a postponement's heartbeats would go on during later tests
        settler = MessageSettler(q, handler, MessageLeaseRenewer(q), None, stopped)
        settler.settle(list(unsettled), list(unsettled.values()))


def summary(result):
    """Return a task's status, its number of attempts, and the classes of its errors."""
    result.refresh()
    return [result.status, result.attempts, *(error.exception_class for error in result.errors)]
