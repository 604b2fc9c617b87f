"""Groups, failure handlers and expired tasks in the dashboard, the admin and health."""

from datetime import timedelta

import pytest
from django.db import connection, transaction
from django.db.models import F
from django.test import Client
from django.test.utils import CaptureQueriesContext
from django.utils import timezone

from coordination.django_tasks import cancel, enqueue_many, retry
from coordination.django_tasks.follow_ups.tables import TaskGroup, TaskPart
from coordination.django_tasks.message_body import EXPIRES
from coordination.django_tasks.operator.selection import select_tasks, tasks_with_ids
from coordination.django_tasks.operator.task_groups import GroupAddress, read_group
from coordination.django_tasks.tables import TaskRow
from coordination.health.api import read_health
from coordination.health.types import Cause
from dashboard.task_results import groups
from tests.support.dashboard.users import make_user, signed_in, viewer
from tests.support.databases import ALIASES
from tests.support.django_tasks.follow_up_tasks import sweep
from tests.support.django_tasks.task_queues import attempt_next

pytestmark = pytest.mark.django_db(transaction=True, databases=ALIASES)


@pytest.fixture
def client():
    return signed_in(viewer())


def admin_page(path):
    user = make_user("root", is_staff=True, is_superuser=True)
    text = signed_in(user).get(f"/admin/coordination/taskrow/{path}").text
    user.delete()
    return text


def url_of(group):
    return f"/task-results/groups/{group._state.db}/{group.pk}/"


def polled(client, group):
    topic = f"task-group:{group._state.db} {group.pk}"
    return client.get("/feed.json", {"topic": topic}).json()["frames"][1]


def overdue():
    found = read_health(fresh=True).problems_and_symptoms
    return {each.subject: each for each in found if each.cause is Cause.OUTBOX_STALLED}


def test_group_shows_its_counts_failed_parts_and_final_step(client, database, name, declare, after):
    calls = [("return",), ("raise", "<b>no</b> password=hunter2"), ("return",)]
    parts = enqueue_many(declare(max_attempts=1), calls, then=after.finish)
    group = TaskGroup.objects.get()
    attempt_next(database, name, count=2)
    sweep(database)

    assert url_of(group) in client.get(f"/task-results/{parts[0].id}/").text
    assert "2 of 3 parts have ended, and 1 of" in admin_page(f"{parts[0].id}/change/")
    counts = polled(client, group)["agg"]["counts"]
    assert counts == {"succeeded": "1", "failed": "1", "pending": "1"}
    page = client.get(url_of(group)).text
    assert [part.id in page for part in parts] == [False, True, False]
    assert "ValueError: &lt;b&gt;no" in page
    assert "hunter2" not in page
    assert group.then_id not in page

    attempt_next(database, name)
    sweep(database)
    page = client.get(url_of(group)).text
    assert ">3 of 3<" in page
    assert f"/task-results/{after.results()[0].id}/" in page


@pytest.mark.cases(ci=0)
def test_group_needs_the_permission_and_a_known_address(client, database, declare, after):
    enqueue_many(declare(), [()], then=after.finish)
    group = TaskGroup.objects.get()
    assert Client().get(url_of(group)).status_code == 302
    assert signed_in(make_user("guest")).get(url_of(group)).status_code == 403
    for address in f"nowhere/{group.pk}", "default/unknown", "default/%00":
        assert client.get(f"/task-results/groups/{address}/").status_code == 404


@pytest.mark.cases(ci=0)
def test_joined_unique_task_links_to_each_group(client, database, declare, after):
    task = declare(unique="{ending}")
    waiting = task.enqueue("return")
    for _ in range(2):
        enqueue_many(task, [("return",), ("return",)], then=after.finish)

    page = client.get(f"/task-results/{waiting.id}/").text
    assert [page.count(url_of(group)) for group in TaskGroup.objects.all()] == [1, 1]


@pytest.mark.cases(ci=0)
def test_group_in_another_database_caps_its_failed_parts(
    client, database, declare, after, monkeypatch
):
    monkeypatch.setattr(groups, "FAILED_PART_ROWS", 2)
    with transaction.atomic(using="bank_a"):
        parts = enqueue_many(declare(), [()] * 3, then=after.finish)
    group = TaskGroup.objects.using("bank_a").get()
    TaskPart.objects.using("bank_a").update(outcome=2)
    TaskRow.objects.filter(pk=parts[0].id).delete()

    page = client.get(url_of(group)).text
    assert [part.id in page for part in parts] == [True, True, False]
    assert "The result was pruned." in page
    assert "Only the first 2 are listed." in page
    assert polled(client, group)["rows"] == [{"state": "due", "listed_failures": 3}]


@pytest.mark.cases(ci=0)
def test_finished_group_counts_no_parts(database, declare, after):
    (part,) = enqueue_many(declare(), [()], then=after.finish)
    cancel(part.id)
    address = GroupAddress("default", TaskGroup.objects.get().pk)

    with CaptureQueriesContext(connection) as queries:
        assert read_group(address).failed == 1
    assert not [query for query in queries if "concord_task_part" in query["sql"]]


def test_expired_task_reads_as_expired_and_raises_no_alarm(client, database, name, declare, after):
    task = declare(expires=600, on_failure=after.report)
    expired, *_ = enqueue_many(task, [()] * 12)
    for row in TaskRow.objects.all():
        TaskRow.objects.filter(pk=row.pk).update(call=row.call | {EXPIRES: 1})
    sweep(database)
    url = f"/task-results/{expired.id}/"

    page = client.get(url).text
    assert "The task expired before" in page
    assert "was cancelled" not in page
    assert "Expires after" in page
    assert after.report.module_path in page
    assert ">Expired</span>" in client.get("/task-results/").text
    assert ">Expired<" in admin_page("")
    assert ">Expired<" in admin_page(f"{expired.id}/change/")
    selection = select_tasks(tasks_with_ids([expired.id]), ["cancelled"])
    assert selection.groups == [(task.module_path, "Expired", 1)]
    own_queue = database.queue(name).name
    found = read_health(fresh=True)
    reported = (*found.problems_and_symptoms, *found.notices)
    assert not [each for each in reported if each.subject.endswith(own_queue)]

    assert retry(expired.id)
    assert cancel(expired.id)
    assert "was cancelled" in client.get(url).text


def test_health_reports_refused_follow_ups(client, database, name, declare, after):
    after.queue.pause()
    task = declare(max_attempts=1, on_failure=after.report)
    (part,) = enqueue_many(task, [("raise",)], then=after.finish)
    long_ago = timezone.now() - timedelta(seconds=70)
    TaskGroup.objects.update(created_at=long_ago)
    assert not overdue()
    attempt_next(database, name)
    sweep(database)
    assert not overdue()

    TaskRow.objects.update(finished_at=F("finished_at") - timedelta(seconds=70))
    problems = overdue()
    assert {task: f"/task-results/{each.link.suffix}" for task, each in problems.items()} == {
        after.finish.module_path: url_of(TaskGroup.objects.get()),
        after.report.module_path: f"/task-results/{part.id}/",
    }
    assert {each.status for each in problems.values()} == {"degraded"}
    assert "The final step" in str(problems[after.finish.module_path].title)

    after.queue.resume()
    sweep(database)
    assert not overdue()
