"""Stand-ins and checks for the guide to moving from Celery or RQ."""

import json
from concurrent.futures import ThreadPoolExecutor
from datetime import timedelta
from types import FunctionType

import pytest
from django.db import connection
from django.http import Http404
from django.utils import timezone

from coordination import HandlerCrashed, HandlerTimeout
from coordination.django_tasks import report_progress, task_options
from coordination.django_tasks.core.attempt_rules import retry_delay_ms
from coordination.django_tasks.framework import task
from coordination.django_tasks.policy import policy_of
from coordination.django_tasks.tables import TaskRow
from tests.support.docs.commands import run_until
from tests.support.docs.django_tasks import use_backport_if_needed

use_backport_if_needed()

reports = []
while_shipping = []


def ship(order_id):
    report_progress(1, total=1)
    while while_shipping:
        while_shipping.pop()()


def mail_report(address):
    reports.append(address)


def run_all_tasks():
    """Run a worker in threads, which share the lists above with the checks."""
    unfinished = TaskRow.objects.filter(finished_at=None)
    run_until(lambda: not unfinished.exists(), "run-tasks --pool threads")


def check_what_is_retried():
    def retried(queue_name, **options):
        function = FunctionType(ship.__code__, globals())  # it stores the options
        policy = policy_of(task_options(**options)(task(queue_name=queue_name)(function)))
        errors = (OSError(), HandlerTimeout("late"), HandlerCrashed("killed"))
        delays = [retry_delay_ms(policy, attempt=1, error=error, uniform=0) for error in errors]
        return [delay is not None for delay in delays]

    assert retried("default") == [False, False, False]
    assert retried("exports") == [False, False, True]
    assert retried("default", max_attempts=5, retry_on=()) == [False, False, True]
    for queue_name in ("default", "exports"):
        assert retried(queue_name, max_attempts=4) == [True, True, True]
    assert retried("exports", retry_on=(OSError,)) == [True, True, True]


def check_old_habits_fail(ship_order):
    with pytest.raises(TypeError):
        ship_order(1)
    with pytest.raises((TypeError, AttributeError)):
        ship_order.enqueue = None


def check_own_policy(ship_order):
    policy = policy_of(ship_order)
    assert (policy.max_attempts, policy.backoff_max_ms) == (10, 1_920_000)


def check_polling(view, ship_order):
    result = ship_order.enqueue(1)
    assert json.loads(view(None, result.id).content) == {"status": "READY"}

    run_all_tasks()

    state = json.loads(view(None, result.id).content)
    assert state == {"status": "SUCCESSFUL", "done": 1, "total": 1}
    with pytest.raises(Http404):
        view(None, "unknown")


def check_one_until_finished(start_shipping, model):
    order = model.objects.create()

    def start(_caller):
        try:
            return start_shipping(order.pk).id
        finally:
            connection.close()

    with ThreadPoolExecutor(8) as pool:
        ids = list(pool.map(start, range(8)))
    while_shipping.append(lambda: ids.append(start_shipping(order.pk).id))
    run_all_tasks()

    assert ids == [ids[0]] * 9
    assert start_shipping(order.pk).id != ids[0]


def check_user_schedules(model, poller):
    now = timezone.now()
    day = timedelta(days=1)
    overdue = model.objects.create(address="a@example.com", interval=day, next_run_at=now - 3 * day)
    model.objects.create(address="b@example.com", interval=day, next_run_at=now + day)

    poller.enqueue()
    poller.enqueue()
    run_all_tasks()

    overdue.refresh_from_db()
    assert reports == ["a@example.com"]
    assert overdue.next_run_at == now + day
