"""Checks for the guide to Django's tasks."""

from datetime import timedelta
from inspect import unwrap

import pytest
from django.core import mail
from django.core.management import call_command
from django.utils import timezone

from coordination import Reject, queue
from coordination.django_tasks import (
    TaskCancelled,
    TaskExpired,
    cancel,
    enqueue_many,
    framework,
    get_progress,
    stop,
)
from coordination.django_tasks.core.attempt_rules import retry_delay_ms
from coordination.django_tasks.policy import policy_of
from coordination.django_tasks.schedule.status import statuses
from coordination.django_tasks.schedule.tables import ScheduleRow
from coordination.django_tasks.tables import TaskRow
from tests.support.docs.commands import run_until
from tests.support.docs.django_tasks import use_backport_if_needed
from tests.support.waiting import pass_time

use_backport_if_needed()

BROKEN_PHOTO = 99
resized = []
albums = []


def request_label(order_id):
    raise Reject("no such address")


def resize(pk):
    if pk == BROKEN_PHOTO:
        raise Reject("not a photo")
    resized.append(pk)


def publish_album(album):
    albums.append((album, sorted(resized)[-3:]))


def export_page(page):
    pass_time(0.01)


def run_worker_until_finished(result):
    run_until(lambda: result.task.get_result(result.id).is_finished, "run-tasks")


def check_one_delayed_task():
    (message,) = queue("tasks.mail").peek(state="delayed")
    assert message.priority > 4


def check_cancelled_and_retried(result):
    result.refresh()
    assert result.status == "READY"
    assert [error.exception_class for error in result.errors] == [TaskCancelled]


def check_missed_runs_are_made_up():
    call_command("concord", "sweep", "--once")
    assert ScheduleRow.objects.update(next_run_us=1) == 2

    run_until(lambda: all(status.last_result_id for status in statuses()), "sweep")

    assert queue("tasks.default").purge() >= 2
    last = statuses()[0].last_result_id
    run_until(lambda: framework.task_backends["default"].get_result(last).is_finished, "sweep")


def check_failure_is_final(send_receipt):
    result = send_receipt.using(queue_name="mail").enqueue("not\nan address")

    run_worker_until_finished(result)

    result.refresh()
    assert (result.status, result.attempts, len(result.errors)) == ("FAILED", 1, 1)
    assert queue("tasks.mail").stats().dead == 1


def check_postponed_and_rejected(sync_customer):
    statuses_by_id = {1: "pending", 2: "closed"}
    unwrap(sync_customer.func).__globals__["fetch_status"] = statuses_by_id.get
    postponed = sync_customer.enqueue(1)
    rejected = sync_customer.enqueue(2)

    run_worker_until_finished(rejected)

    postponed.refresh()
    assert (postponed.status, postponed.attempts) == ("READY", 0)
    assert cancel(postponed.id)


def successes_of(name):
    return TaskRow.objects.filter(call__task__endswith=name, status="SUCCESSFUL").count()


def check_failure_is_reported(print_label):
    print_label.enqueue(7)

    run_until(lambda: successes_of("report_failure"), "run-tasks")

    assert mail.outbox[-1].body.startswith("print_label[7] failed: ")
    assert "no such address" in mail.outbox[-1].body


def check_expires(task):
    earlier = timezone.now() - timedelta(seconds=601)
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(timezone, "now", lambda: earlier)
        result = task.enqueue("ann@example.com")

    run_worker_until_finished(result)

    result.refresh()
    assert (result.attempts, result.errors[-1].exception_class) == (0, TaskExpired)


def check_all_run(results):
    assert [result.kwargs["pk"] for result in results] == list(range(20))

    run_until(lambda: successes_of("resize_photo") == 22, "run-tasks")


def check_final_step(resize_photo, finish_album):
    enqueue_many(resize_photo, [(BROKEN_PHOTO,)], then=finish_album, then_kwargs={"album": 8})

    run_until(lambda: successes_of("finish_album") == 2, "run-tasks")

    assert albums == [(7, [30, 31, 32])]


def check_outlasts_two_hours(task):
    policy = policy_of(task)
    delays_ms = [
        retry_delay_ms(policy, attempt=attempt, error=ConnectionError(), uniform=0)
        for attempt in range(1, policy.max_attempts)
    ]
    assert sum(delays_ms) > 2 * 3_600_000


def check_joined_until_started(first, second):
    assert second.id == first.id

    run_worker_until_finished(first)

    third = first.task.enqueue(*first.args)
    assert third.id != first.id
    assert cancel(third.id)


def check_progress_and_stop(result):
    run_until(lambda: get_progress(result.id) and stop_and_see_end(result), "run-tasks")

    result.refresh()
    assert [error.exception_class for error in result.errors] == [TaskCancelled]
    assert get_progress(result.id).total == 5000


def stop_and_see_end(result):
    stop(result.id)
    return result.task.get_result(result.id).is_finished
