"""A `QueueBackend` on each kind of store, and a way to run its tasks."""

from __future__ import annotations

import secrets
from collections.abc import Callable

import pytest
from pytest_django import Settings

from coordination.django_tasks.backend import QueueBackend
from coordination.django_tasks.framework import task_backends
from coordination.django_tasks.heartbeats_and_pruning import ResultMaintainer
from coordination.django_tasks.task_handler import TaskHandler
from coordination.queues.api import Queue
from tests.support.queues.consumption import balanced, one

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


@pytest.fixture
def database(postgresql_queues: str, backend: Backend) -> QueueBackend:
    return backend(postgresql_queues)


@pytest.fixture
def name() -> str:
    return secrets.token_hex(6)


def run_all_tasks(backend: QueueBackend, q: Queue) -> None:
    """Run tasks as `Queue.run` would, until the queue is empty."""
    perform = TaskHandler(ResultMaintainer(backend.database))
    while q.stats().held:
        delivery = one(q)
        try:
            perform(delivery)
        except Exception as error:  # noqa: BLE001
            delivery.nack(delay=0, error=error)
        else:
            if not delivery.settled:
                delivery.ack()
    balanced(q)
