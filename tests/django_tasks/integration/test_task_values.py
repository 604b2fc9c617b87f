"""`QueueBackend` accepts the values and times that Django's own task backends accept."""

import math
from datetime import UTC, datetime, timedelta
from functools import reduce
from zoneinfo import ZoneInfo

import pytest
import time_machine
from django.db import transaction
from django.db.models import F
from django.utils import timezone

from coordination.django_tasks import results
from coordination.django_tasks.framework import InvalidTask, TaskResultDoesNotExist, task_enqueued
from coordination.django_tasks.message_body import import_task
from coordination.django_tasks.tables import TaskRow
from coordination.django_tasks.value_encoding import MARKER
from tests.support.databases import ALIASES
from tests.support.django_tasks.task_bodies import echo
from tests.support.django_tasks.task_queues import run_all_tasks

pytestmark = [
    pytest.mark.django_db(transaction=True, databases=ALIASES),
    pytest.mark.cases(oldest="all"),
]

VALUES = [
    -(2**63),
    {"ids": [10**30]},
    1e22,
    [math.nan, math.inf],
    "a\x00b",
    {"\udc80": "\udc80"},
    {1: "one", None: {2.5: []}},
    {MARKER: "1"},
    reduce(lambda inner, _: [inner], range(40), []),
]


def test_arguments_and_results_arrive_unchanged(anywhere, name):
    task = echo.using(queue_name=name)
    enqueued = [(task.enqueue(value), task.enqueue(value=value)) for value in VALUES]

    run_all_tasks(anywhere, anywhere.queue(name))

    for value, (positional, keyword) in zip(VALUES, enqueued, strict=True):
        positional.refresh()
        keyword.refresh()
        arrived = [positional.return_value, keyword.return_value]
        arrived += [task.get_result(positional.id).args[0], keyword.kwargs["value"]]
        assert list(map(repr, arrived)) == [repr(value)] * 4


def test_older_workers_run_plain_calls_and_do_not_find_encoded_ones(database, name):
    task = echo.using(queue_name=name)
    plain, encoded = (TaskRow.objects.get(pk=task.enqueue(it).id).call for it in (1, 2**60))

    assert (import_task(plain["task"]), plain["args"]) == (echo, [1])
    with pytest.raises(InvalidTask):
        import_task(encoded["task"])


@pytest.mark.parametrize("aware", [False, True])
def test_run_after_without_use_tz(anywhere, name, settings, aware):
    settings.USE_TZ, settings.TIME_ZONE = False, "Asia/Tokyo"
    due = datetime.now(UTC) + timedelta(hours=1)
    local = due.astimezone(ZoneInfo("Asia/Tokyo")).replace(tzinfo=None)

    with timezone.override("America/New_York"):
        result = echo.using(queue_name=name, run_after=due if aware else local).enqueue(1)

    (message,) = anywhere.queue(name).peek(state="delayed")
    assert abs(message.at - due) < timedelta(seconds=1)
    assert echo.get_result(result.id).status == "READY"


def test_lost_worker_is_judged_by_the_databases_clock(database, name, settings):
    settings.USE_TZ, settings.TIME_ZONE = False, "America/New_York"
    result = echo.using(queue_name=name).enqueue(1)
    call = TaskRow.objects.get().call

    with time_machine.travel(datetime(2025, 11, 2, 5, 59, 50, tzinfo=UTC).timestamp()) as clock:
        results.start_attempt(result.id, call, receipt="1.a", is_last=True, using=database.database)
        clock.shift(7_200)
        assert echo.get_result(result.id).status == "RUNNING"
        TaskRow.objects.update(heard_until=F("heard_until") - results.HEARTBEAT_TIMEOUT)
        assert echo.get_result(result.id).status == "FAILED"


def test_enqueue_does_not_raise_after_it_has_published(backend, redis_queues, name, monkeypatch):
    tasks = backend(redis_queues)

    def fail(*args, **kwargs):
        raise RuntimeError("unexpected")

    monkeypatch.setattr(results, "insert", fail)
    task_enqueued.connect(fail)
    try:
        echo.using(queue_name=name).enqueue(1)
        with transaction.atomic(using="bank_a"):
            echo.using(queue_name=name).enqueue(2)
    finally:
        task_enqueued.disconnect(fail)

    assert tasks.queue(name).stats().ready == 2


def test_result_id_with_a_nul_does_not_exist(database):
    with pytest.raises(TaskResultDoesNotExist):
        echo.get_result("a\x00b")
