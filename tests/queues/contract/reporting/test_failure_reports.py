"""A final failure is one error in the log, and a queue that cannot start messages is unhealthy."""

import pytest
from django.db import connections, transaction
from django.utils import timezone

from coordination import Postpone
from coordination.health.api import read_health, reset_health
from coordination.health.types import Cause, HealthStatus
from coordination.queues.core import outage_rules, postponement_rules, stall_rules
from coordination.workers.heartbeats import stall_reports
from tests.support.dashboard.workers import forget_workers
from tests.support.databases import ALIASES
from tests.support.logged_errors import logged_errors
from tests.support.queues.consumer_thread import running
from tests.support.queues.consumption import one
from tests.support.waiting import until

pytestmark = pytest.mark.django_db(transaction=True, databases=ALIASES)
on_redis = pytest.mark.parametrize("using", ["redis"], indirect=True)


def fail(message=None):
    raise ValueError("password=hunter2")


def reject_while_handling(message):
    try:
        fail()
    except ValueError:
        message.reject(error="bad order")
        raise


def nack_and_fail(message):
    try:
        fail()
    except ValueError as error:
        message.nack(delay=0, error=error)
        raise


def ack_and_fail(message):
    message.ack()
    fail()


def fail_in_hook(message):
    transaction.on_commit(fail)


@pytest.mark.cases(ci=2)
@on_redis
@pytest.mark.parametrize(
    "handler", [fail, reject_while_handling, nack_and_fail, ack_and_fail, fail_in_hook]
)
def test_final_failure_is_one_error_with_its_exception(made, handler, caplog):
    q = made(max_attempts=2)
    q.publish("x")
    with running(q, handler, atomic=handler is fail_in_hook):
        until(lambda: q.stats().held == 0)
    assert logged_errors(caplog) == ["ValueError"]
    assert "ValueError: password=[redacted]" in caplog.text


@on_redis
@pytest.mark.parametrize(("options", "errors"), [({}, 1), ({"dead_letter": None}, 0)])
def test_rejection_is_an_error_if_it_leaves_a_dead_letter(made, options, errors, caplog):
    q = made(**options)
    q.publish("x")
    one(q).reject(error="bad order")
    assert [text.endswith("bad order") for text in logged_errors(caplog)] == [True] * errors


@on_redis
def test_delay_in_a_group_warns_once(q, caplog):
    q.publish("due", group="ann", eta=timezone.now().replace(year=2020))
    q.publish("alone", delay=60)
    assert not caplog.records
    for _ in range(2):
        q.publish("reminder", group="ann", delay=60)
    assert caplog.text.count("its later messages wait") == 1


def stalls(cause=Cause.QUEUE_STALLED):
    problems = read_health(fresh=True).problems_and_symptoms
    return [problem for problem in problems if problem.cause is cause]


@pytest.mark.cases(ci=1)
def test_health_names_a_message_that_keeps_being_postponed(q, monkeypatch, caplog):
    monkeypatch.setattr(stall_rules, "STALL_S", 0)
    monkeypatch.setattr(stall_reports, "POLL_S", 0.05)
    monkeypatch.setattr(postponement_rules, "LONG_S", 0.2)
    monkeypatch.setattr(postponement_rules, "REPEATED_S", 0.2)
    message_id = q.publish("x")
    problems = []

    def wait_until_reported(message):
        if not problems:
            raise Postpone(0)

    def degraded():
        assert not stalls()
        return [p for p in stalls(Cause.LONG_POSTPONED) if p.status is HealthStatus.DEGRADED]

    try:
        with running(q, wait_until_reported):
            problems += until(degraded)
            until(lambda: not stalls(Cause.LONG_POSTPONED))
    finally:
        reset_health()
        forget_workers()
    assert message_id in str(problems[0].effect)
    assert logged_errors(caplog) == []


@pytest.mark.cases(ci=1)
def test_health_names_a_queue_whose_messages_cannot_start(made, monkeypatch, caplog):
    monkeypatch.setattr(stall_rules, "STALL_S", 0.2)
    monkeypatch.setattr(stall_reports, "POLL_S", 0.05)
    monkeypatch.setattr(outage_rules, "POSTPONE_MS", 50)
    q = made(max_attempts=1)
    q.publish_many(["a", "b"])
    handled = []
    cursor = connections["default"].cursor()
    cursor.execute("ALTER TABLE concord_inbox ADD CONSTRAINT closed CHECK (false) NOT VALID")
    try:
        with running(q, handled.append, atomic=True):
            try:
                (problem,) = until(stalls)
            finally:
                cursor.execute("ALTER TABLE concord_inbox DROP CONSTRAINT closed")
            until(lambda: len(handled) == 2 and not stalls())
    finally:
        reset_health()
        forget_workers()
    assert q.name in str(problem.title)
    assert 'constraint "closed"' in str(problem.effect)
    assert "Failing row" not in str(problem.effect)
    assert caplog.text.count("will be retried") == 1


@pytest.mark.cases(ci=1)
def test_expired_lease_of_the_last_attempt_is_one_error(made, caplog):
    q = made(max_attempts=1, visibility=0.3)
    message_id = q.publish("x")
    q.reserve(wait=30)
    until(lambda: not q.reserve(wait=0) and q.stats().dead)
    q.reserve(wait=0)
    assert logged_errors(caplog) == ["HandlerCrashed"]
    assert message_id in caplog.text


@on_redis
def test_rejection_by_receipt_is_an_error(q, caplog):
    q.publish("x")
    q.reject(one(q).receipt, error=KeyError("x"))
    assert logged_errors(caplog) == ["KeyError"]
