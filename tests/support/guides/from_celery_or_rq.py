"""Stand-ins and checks for the guide to moving from Celery or RQ."""

import json
from concurrent.futures import ThreadPoolExecutor
from datetime import timedelta

import pytest
from django.db import connection
from django.http import Http404
from django.utils import timezone

from coordination.django_tasks import report_progress
from coordination.django_tasks.policy import policy_of
from coordination.django_tasks.tables import TaskRow
from tests.support.docs.commands import run_until
from tests.support.docs.django_tasks import use_backport_if_needed

use_backport_if_needed()

FLAKY_PHOTO = 3
resized = []
albums = []
reports = []
while_shipping = []


def ship(order_id):
    report_progress(1, total=1)
    while while_shipping:
        while_shipping.pop()()


def resize(photo_id):
    resized.append(photo_id)
    if photo_id == FLAKY_PHOTO and resized.count(photo_id) == 1:
        raise ConnectionError


def publish_album(batch):
    albums.append(sorted(resized))


def mail_report(address):
    reports.append(address)


def run_all_tasks():
    """Run a worker in threads, which share the lists above with the checks."""
    unfinished = TaskRow.objects.filter(finished_at=None)
    run_until(lambda: not unfinished.exists(), "run-tasks --pool threads")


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


def check_fan_out(start_album):
    start_album(range(10))
    run_all_tasks()
    assert albums == [sorted([*range(10), FLAKY_PHOTO])]

    start_album([])
    run_all_tasks()
    assert len(albums) == 2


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
