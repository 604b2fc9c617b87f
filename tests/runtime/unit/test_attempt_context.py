"""An attempt's changes to the context end with it, and its clients are kept."""

import decimal
from collections import deque
from contextvars import Context, ContextVar

import pytest
from asgiref.sync import async_to_sync
from django.core.cache import caches
from django.db import connections
from django.utils import timezone, translation

from coordination.django_tasks.framework import task_backends
from coordination.runtime.attempt_context import attempt_in_worker, run_attempt, run_worker_job

pytestmark = pytest.mark.cases(oldest="all")

user = ContextVar("user", default=None)


def state():
    zone = timezone.get_current_timezone_name()
    return translation.get_language(), zone, user.get(), decimal.getcontext().prec


def change():
    translation.activate("de")
    timezone.activate("Asia/Tokyo")
    user.set("ann")
    decimal.getcontext().prec = 3


async def change_async():
    change()


@pytest.mark.parametrize("attempt", [change, async_to_sync(change_async)])
def test_next_attempt_has_the_state_of_the_worker(attempt):
    with translation.override("fr"), timezone.override("Europe/Paris"):
        before = state()
        run_attempt(attempt)
        assert run_attempt(state) == before


@pytest.mark.parametrize("registry", [caches, connections, task_backends])
def test_clients_outlast_a_failed_attempt(registry):
    def fail():
        raise LookupError(registry["default"])

    worker = Context()
    with pytest.raises(LookupError) as failure:
        worker.run(run_attempt, fail)

    assert worker.run(run_attempt, lambda: registry["default"]) is failure.value.args[0]


@pytest.mark.parametrize("is_counting", [False, True])
def test_query_log_is_cleared_unless_a_test_counts_queries(settings, monkeypatch, is_counting):
    settings.DEBUG = True
    connection = connections["default"]
    monkeypatch.setattr(connection, "force_debug_cursor", is_counting)
    monkeypatch.setattr(connection, "queries_log", deque([{"sql": "SELECT 1"}]))

    assert bool(run_attempt(lambda: connection.queries)) is is_counting


def test_step_is_an_attempt_only_directly_in_a_worker():
    def job():
        attempt_in_worker(user.set)("ann")
        return user.get()

    assert run_worker_job(job) is None
    assert run_attempt(job) == "ann"
    assert run_worker_job(attempt_in_worker(job)) == "ann"
