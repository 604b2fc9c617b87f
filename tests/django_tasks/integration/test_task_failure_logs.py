"""A task's final failure is one error in the log, from Django or else from Concord."""

import pytest

from coordination.django_tasks.core import attempt_rules
from coordination.django_tasks.framework import task_finished
from coordination.django_tasks.heartbeats_and_pruning import ResultMaintainer
from coordination.django_tasks.task_handler import TaskHandler
from coordination.exceptions import HandlerTimeout
from coordination.queues.client.attempt import HandlerAttempt
from coordination.queues.client.execution import attempt_runner
from coordination.queues.core.types import SettleAction
from tests.support.databases import ALIASES
from tests.support.django_tasks import task_bodies
from tests.support.logged_errors import logged_errors
from tests.support.queues.consumption import one

pytestmark = [
    pytest.mark.django_db(transaction=True, databases=ALIASES),
    pytest.mark.cases(oldest="all"),
]


@pytest.fixture
def last_attempt(database, name, settings):
    """Enqueue a task, and return the delivery of its only attempt."""
    settings.COORDINATION = settings.COORDINATION | {"QUEUES": {"MAX_ATTEMPTS": 1}}

    def deliver(task, *args):
        task.using(queue_name=name).enqueue(*args)
        return one(database.queue(name))

    return deliver


@pytest.fixture
def handler(database):
    return TaskHandler(ResultMaintainer(database.database))


def run(handler, delivery):
    return attempt_runner.AttemptRunner(handler).run(HandlerAttempt(delivery))


def test_exception_is_logged_once(last_attempt, handler, caplog):
    run(handler, last_attempt(task_bodies.third_time, "x"))
    assert logged_errors(caplog) == ["ValueError"]


def test_task_that_cannot_be_imported_is_logged(last_attempt, handler, caplog, monkeypatch):
    delivery = last_attempt(task_bodies.add)
    monkeypatch.setattr(attempt_rules, "OTHER_WORKER_WAIT_S", 0)
    monkeypatch.delattr(task_bodies, "add")
    run(handler, delivery)
    (error,) = logged_errors(caplog)
    assert error.startswith("InvalidTask")


def test_large_return_value_names_the_setting(last_attempt, handler, caplog, settings):
    delivery = last_attempt(task_bodies.echo, "x" * 2_000)
    settings.COORDINATION = settings.COORDINATION | {"QUEUES": {"BODY_BYTES_MAX": 1_500}}
    run(handler, delivery)
    assert logged_errors(caplog) == ["InvalidArgument"]
    assert "The return value of task" in caplog.text
    assert "BODY_BYTES_MAX" in caplog.text


def test_failing_receiver_does_not_fail_a_successful_task(last_attempt, handler, caplog):
    def receiver(**_):
        raise KeyError("x")

    task_finished.connect(receiver)
    try:
        assert run(handler, last_attempt(task_bodies.add)).action is SettleAction.ACK
    finally:
        task_finished.disconnect(receiver)
    assert logged_errors(caplog) == ["KeyError"]


def test_timeout_is_logged_once(last_attempt, handler, caplog):
    attempt = HandlerAttempt(last_attempt(task_bodies.endless))
    handler.before_dispatch([attempt])
    with pytest.raises(HandlerTimeout) as raised:
        raise HandlerTimeout("too slow")
    attempt_runner.abort(handler, attempt, raised.value)
    assert logged_errors(caplog) == ["HandlerTimeout"]


def test_failures_that_are_retried_share_one_traceback(database, name, handler, caplog):
    database.queue(name).redeclare(backoff=600)
    for _ in range(3):
        task_bodies.broken.using(queue_name=name).enqueue()
        run(handler, one(database.queue(name)))

    warnings = [record for record in caplog.records if record.levelname == "WARNING"]
    assert [bool(record.exc_info) for record in warnings] == [True, False, False]
    assert "KeyError" in warnings[-1].getMessage()
