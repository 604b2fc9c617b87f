"""A run's state says whether it has failed or only waits, whatever its exception looks like."""

from concurrent.futures import ThreadPoolExecutor
from importlib import import_module

import pytest
from celery import current_task
from django.db import connection

from coordination import lock, locked
from coordination.celery_outbox.operator.failures import shown_traceback
from coordination.exceptions import LockTimeout
from tests.support.celery_outbox.stopped_clocks import rows
from tests.support.celery_rows import states, store_messages

pytestmark = pytest.mark.django_db(transaction=True)


class NoProblems(Exception):
    def __len__(self):
        return 0


def poll(_):
    raise current_task.retry(countdown=60)


def poll_too_often(_):
    raise current_task.retry(countdown=60, max_retries=0)


def retry_with_error(_):
    raise current_task.retry(countdown=60, exc=KeyError("to"))


def retry_while_handling(_):
    try:
        raise NoProblems
    except NoProblems:
        current_task.retry(countdown=60)


def fail_falsely(_):
    raise NoProblems


@locked("busy", on_busy="retry")
def wait_for_lock(_):
    raise AssertionError


def retry_after_timeout(_):
    try:
        lock("busy", wait=0).__enter__()
    except LockTimeout as error:
        current_task.retry(countdown=60, exc=error)


def ended_row(worker):
    worker.jobs.pop("run").finish()
    worker.settle()
    return rows().get(starts=1)


@pytest.mark.parametrize("kind", ["plain", "once"])
@pytest.mark.parametrize(
    ("body", "state", "error"),
    [
        (poll, "postponed", ""),
        (poll_too_often, "failed", "MaxRetriesExceededError"),
        (retry_with_error, "retried", "KeyError"),
        (retry_while_handling, "retried", "NoProblems"),
        (fail_falsely, "failed", "NoProblems"),
    ],
)
def test_only_a_run_with_an_error_is_a_failure(worker, kind, body, state, error):
    worker.deliver("run", task=worker.task(kind, body))

    row = ended_row(worker)

    assert (row.state, row.error) == (state, error)
    assert (error in shown_traceback(row), row.failure is None) == (True, not error)


@pytest.mark.parametrize(
    ("body", "expected"),
    [(wait_for_lock, ("postponed", "")), (retry_after_timeout, ("retried", "LockTimeout"))],
)
def test_a_busy_lock_is_a_failure_only_if_the_task_says_so(worker, body, expected):
    worker.deliver("run", task=worker.task("plain", body))
    with ThreadPoolExecutor(1) as holder:
        held = lock("busy")
        holder.submit(held.acquire).result()
        try:
            row = ended_row(worker)
        finally:
            holder.submit(held.release).result()

    assert (row.state, row.error) == expected


def test_an_exception_that_the_pool_is_handling_is_not_the_tasks(worker):
    worker.deliver("run", task=worker.task("plain", poll))

    try:
        raise ConnectionError
    except ConnectionError:
        row = ended_row(worker)

    assert row.state == "postponed"


def test_the_migration_converts_the_polls_of_every_node_and_back():
    migration = import_module("coordination.migrations.0103_celery_endings")
    for node in ("a", "b"):
        store_messages("retried", error="Retry", node=node)
    store_messages("retried", error="OSError")

    with connection.schema_editor() as editor:
        migration.mark_postponed(None, editor)
        assert states() == ["postponed", "postponed", "retried"]

        migration.mark_retried(None, editor)
        assert states() == ["retried"] * 3
