"""Cancel, Stop, Retry and Run now, in the dashboard and the admin."""

import re

import pytest
from django.contrib.admin.models import LogEntry

from coordination.django_tasks import cancel, periodic
from coordination.django_tasks.errors import TaskExpired, path_of
from coordination.django_tasks.operator import operations, selection
from coordination.django_tasks.operator.states import listed_tasks
from coordination.django_tasks.schedule import declarations
from coordination.django_tasks.schedule.tables import ScheduleRow
from coordination.django_tasks.tables import TaskRow
from coordination.queues.app_modules import TASK_MODULES
from tests.support.audit_log import outcomes
from tests.support.dashboard.task_results import cancelled, scheduled, store_tasks, task_operator
from tests.support.dashboard.users import signed_in
from tests.support.databases import ALIASES
from tests.support.django_tasks import task_bodies

pytestmark = pytest.mark.django_db(transaction=True, databases=ALIASES)
ADMIN = "/admin/coordination/taskrow/"


@pytest.fixture
def client():
    return signed_in(task_operator())


def confirmed(page):
    """Return the form that a confirmation posts."""
    hidden = re.findall(r'type="hidden" name="(\w+)" value="([^"]*)"', page.text)
    return dict(hidden) | {"reason": "the campaign was stopped"}


def message(client, url, form):
    return str(next(iter(client.post(url, form, follow=True).context["messages"])))


@pytest.mark.cases(ci=1)
@pytest.mark.parametrize("entry_point", ["dashboard", "admin"])
def test_all_matching_changes_only_the_tasks_that_were_shown(
    client, either, name, entry_point, monkeypatch
):
    monkeypatch.setattr(operations, "BATCH", 2)
    _other, finished, *shown = scheduled(name, "other", *["spring-sale"] * 4)
    if entry_point == "admin":
        url = f"{ADMIN}?q=spring-sale"
        everything = {"action": "cancel", "index": 0, "select_across": 1}
        page = client.post(url, everything | {"_selected_action": finished})
    else:
        url = "/task-results/cancel"
        page = client.post("/task-results/confirm-cancel", {"matching": "spring-sale"})
    assert "Cancel 4 tasks" in page.text
    scheduled(name, "spring-sale")
    TaskRow.objects.using(either.database).filter(pk=finished).update(status="SUCCESSFUL")

    assert "Enter a reason" in message(client, url, confirmed(page) | {"reason": ""})
    assert message(client, url, confirmed(page)).startswith("Cancelled 3 tasks. Skipped 1 task.")

    assert cancelled(either) == set(shown)
    (entry,) = (entry for entry in outcomes() if entry.status == "partly_done")
    assert (entry.action, entry.actor, entry.entry_point) == ("cancel_task", "otto", entry_point)
    assert set().union(*entry.after["changed_ids"]) == set(shown)
    assert "otto: the campaign was stopped" in client.get(f"/task-results/{shown[0]}/").text


@pytest.mark.cases(ci=0)
@pytest.mark.parametrize("entry_point", ["dashboard", "admin"])
def test_stop_asks_only_the_running_task_and_the_pages_say_so(client, database, entry_point):
    (running,) = store_tasks("running", 1)
    ids = [running, *store_tasks("waiting", 1)]
    if entry_point == "admin":
        url = ADMIN
        page = client.post(url, {"action": "stop", "_selected_action": ids})
    else:
        url = "/task-results/stop"
        page = client.post("/task-results/confirm-stop", {"ids": " ".join(ids)})

    assert "Enter a reason" in message(client, url, confirmed(page) | {"reason": ""})
    assert message(client, url, confirmed(page)) == "Asked 1 task to stop."

    assert TaskRow.objects.exclude(stop_request=None).get().pk == running
    assert not cancelled(database)
    (entry,) = (entry for entry in outcomes() if entry.status == "done")
    assert (entry.action, entry.name, entry.entry_point) == ("stop_task", running, entry_point)
    page = client.get(f"/task-results/{running}/").text
    assert "The task is stopping" in page
    assert "Stopped by otto: the campaign was stopped" in page
    assert "confirm-stop" not in page
    for listing in "/task-results/", ADMIN:
        assert "Stopping<" in client.get(listing).text


@pytest.mark.cases(ci=1)
@pytest.mark.parametrize("entry_point", ["dashboard", "admin"])
def test_run_now_makes_the_matching_tasks_due(client, either, name, entry_point):
    other, *shown = scheduled(name, "other", "spring-sale", "spring-sale")
    if entry_point == "admin":
        url = f"{ADMIN}?q=spring-sale"
        everything = {"action": "run_now", "index": 0, "select_across": 1}
        page = client.post(url, everything | {"_selected_action": shown[0]})
    else:
        url = "/task-results/run"
        page = client.post("/task-results/confirm-run", {"matching": "spring-sale"})

    assert message(client, url, confirmed(page)) == "2 tasks are due now."

    assert {each.id for each in either.queue(name).reserve(batch=3)} == set(shown)
    (entry,) = (entry for entry in outcomes() if entry.status == "done")
    assert (entry.action, entry.actor, entry.entry_point) == ("run_task_now", "otto", entry_point)
    assert "confirm-run" in client.get(f"/task-results/{other}/").text
    assert "confirm-run" not in client.get(f"/task-results/{shown[0]}/").text


@pytest.mark.cases(ci=0)
def test_admin_retries_a_task_from_its_page(client, either, name):
    (task_id,) = scheduled(name, 1)
    cancel(task_id)
    url = f"{ADMIN}{task_id}/change/"
    assert [action.name for action in client.get(url).context["row_actions"]] == ["retry"]
    page = client.post(ADMIN, {"action": "retry", "_selected_action": task_id, "from_detail": 1})

    assert client.post(ADMIN, confirmed(page)).url == url

    assert listed_tasks(either.database).get().state == "scheduled"
    assert LogEntry.objects.get().object_id == task_id


@pytest.mark.cases(ci=0)
def test_limits_say_what_remains(client, database, name, monkeypatch):
    monkeypatch.setattr(selection, "TASKS_MAX", 3)
    monkeypatch.setattr(operations, "BATCH", 1)
    monkeypatch.setattr(operations, "TIME_LIMIT_S", 0)
    ids = scheduled(name, 1, 2, 3, 4)
    page = client.post("/task-results/confirm-cancel", {"matching": ""})

    assert "the oldest 3" in page.text
    assert "remaining 2 tasks" in message(client, "/task-results/cancel", confirmed(page))
    assert cancelled(database) == {ids[0]}


@pytest.mark.cases(ci=0)
def test_task_that_cannot_be_retried_does_not_hold_up_the_others(client, database, name):
    ids = scheduled(name, 1, 2, 3)
    assert all(map(cancel, ids))
    orphan = TaskRow.objects.filter(pk=ids[1])
    orphan.update(call=orphan.get().call | {"backend": "removed"})
    page = client.post("/task-results/confirm-retry", {"matching": ""})

    text = message(client, "/task-results/retry", confirmed(page))

    assert text.startswith("Enqueued 2 tasks again.")
    assert "removed" in text
    assert cancelled(database) == {ids[1]}
    assert [entry.status for entry in outcomes()] == ["partly_done"]


@pytest.mark.cases(ci=0)
@pytest.mark.parametrize("form", [{}, {"ids": "a\0"}, {"ids": "gone"}, {"matching": "status:x"}])
def test_invalid_selection_changes_nothing(client, database, name, form):
    scheduled(name, 1)
    assert "Nothing was changed" in client.post("/task-results/confirm-cancel", form).text
    form = form | {"reason": "a long enough reason", "next": "//example.com/"}
    assert client.post("/task-results/cancel", form).url == "/task-results/"
    assert not cancelled(database)


def test_schedule_shows_runs_and_runs_a_task_now(client, database, name, monkeypatch):
    TASK_MODULES.load()
    monkeypatch.setattr(declarations, "_declared", {})
    assert "No periodic tasks" in client.get("/schedule/").text
    task = periodic(every=3600)(task_bodies.add.using(queue_name=name))
    assert "Not planned yet" in client.get("/schedule/").text

    form = {"name": task.module_path, "reason": "the report is needed"}
    page = client.post("/schedule/run", form, follow=True)

    (entry,) = outcomes()
    assert entry.after == {"result_id": TaskRow.objects.get().pk}
    assert f"/task-results/{entry.after['result_id']}/" in page.text
    assert "Overdue" not in page.text
    assert cancel(entry.after["result_id"])
    assert ">Cancelled</span>" in client.get("/schedule/").text
    TaskRow.objects.update(errors=[{"exception_class_path": path_of(TaskExpired), "traceback": ""}])
    assert ">Expired</span>" in client.get("/schedule/").text
    ScheduleRow.objects.update(next_run_us=1)
    assert "Overdue" in client.get("/schedule/").text
    assert "Nothing was done" in message(client, "/schedule/run", form | {"name": "unknown"})
