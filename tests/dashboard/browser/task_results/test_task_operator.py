"""An operator finds, retries, cancels and starts tasks with the pages alone."""

import json
import re
from concurrent.futures import ThreadPoolExecutor

import pytest
from django.db import connections
from playwright.sync_api import expect

from coordination.django_tasks.schedule.tables import ScheduleRow
from coordination.django_tasks.tables import TaskRow
from tests.support.dashboard.browser import looks
from tests.support.dashboard.browser.pages import MARKS
from tests.support.dashboard.task_results import cancelled, scheduled, task_operator
from tests.support.django_tasks import task_bodies
from tests.support.django_tasks.task_queues import run_all_tasks

pytestmark = [*MARKS, pytest.mark.cases(ci=0)]


@pytest.fixture(scope="module", autouse=True)
def task_project():
    """Start this module's web process with a task backend and periodic tasks."""
    default = {
        "BACKEND": "coordination.django_tasks.QueueBackend",
        "QUEUES": [],
        "OPTIONS": {"USING": "database"},
    }
    with pytest.MonkeyPatch.context() as patch:
        patch.setenv("DJANGO_SETTINGS_MODULE", "tests.support.dashboard.task_settings")
        patch.setenv("TASKS", json.dumps({"default": default}))
        yield


def in_thread(function, *args):
    """Call `function` outside the event loop that Playwright runs in this thread."""
    with ThreadPoolExecutor(1) as thread:
        result = thread.submit(function, *args)
        thread.submit(connections.close_all)
    return result.result()


def fail_orders(tasks, queue):
    tasks.queue(queue).redeclare(max_attempts=1)
    for order in "order-4711", "order-4712":
        task_bodies.third_time.using(queue_name=queue).enqueue(order)
    run_all_tasks(tasks, tasks.queue(queue))


def confirm(page, label):
    dialog = page.get_by_role("dialog")
    dialog.get_by_label("Reason").fill("see incident OPS-4410")
    dialog.get_by_role("button", name=label, exact=True).click()


def test_retry_a_failed_task_and_cancel_a_hundred_scheduled_ones(web, open_tab, backend, name):
    tasks = backend("database")
    in_thread(fail_orders, tasks, name)
    with open_tab(web, task_operator()) as page:
        rows = page.locator("#rows tr")
        page.goto("/task-results/")
        page.locator("#filter").fill("order-4711")
        page.keyboard.press("Enter")
        expect(rows).to_have_count(1)
        looks.picture(page, "tasks-search")
        rows.get_by_role("link").click()
        page.get_by_role("button", name="Retry task").click()
        confirm(page, "Retry 1 task")
        expect(page.locator("h1")).to_contain_text("Waiting")
        assert TaskRow.objects.get(retries=1).call["args"] == ["order-4711"]

        page.goto("/task-results/")
        facet = page.locator("#facets").get_by_role("link", name="Scheduled")
        facet.click()
        expect(page.locator("#empty")).to_be_visible()
        ids = in_thread(scheduled, name, *range(100))
        expect(rows).to_have_count(50)
        expect(facet).to_contain_text("100")
        looks.picture(page, "tasks-scheduled")
        page.get_by_role("button", name="Cancel all matching").click()
        expect(page.get_by_role("dialog")).to_be_visible()
        looks.take(page, "tasks-dialog")
        confirm(page, "Cancel 100 tasks")
        expect(page.get_by_text("Cancelled 100 tasks.")).to_be_visible()
        expect(rows).to_have_count(0)
        assert cancelled(tasks) == set(ids)

        page.goto("/task-results/?q=status:cancelled")
        page.locator(f'[data-id="{ids[-1]}"]').get_by_role("checkbox").check()
        page.get_by_role("button", name="Retry selected").click()
        confirm(page, "Retry 1 task")
        expect(page.get_by_text("Enqueued 1 task again.")).to_be_visible()
        assert cancelled(tasks) == set(ids[:-1])
        page.goto(f"/task-results/{ids[0]}/")
        looks.take(page, "tasks-cancelled")


def test_admin_cancels_more_than_one_page_of_tasks(web, open_tab, backend, name):
    tasks = backend("database")
    ids = in_thread(scheduled, name, *range(101))
    with open_tab(web, task_operator()) as page:
        page.goto("/admin/coordination/taskrow/?state=scheduled")
        looks.check_width(page, "tasks-admin")
        page.locator("#action-toggle").check()
        page.get_by_text("Select all 101 tasks").click()
        page.locator("[name=action]").select_option("cancel")
        page.locator("[name=index]").click()
        page.get_by_label("Reason").fill("see incident OPS-4410")
        looks.check_width(page, "tasks-admin-confirm")
        page.get_by_role("button", name="Cancel 101 tasks").click()
        expect(page.get_by_text("Cancelled 101 tasks.")).to_be_visible()
        assert cancelled(tasks) == set(ids)
        page.goto(f"/admin/coordination/taskrow/{ids[0]}/change/")
        looks.check_width(page, "tasks-admin-task")


@pytest.mark.cases(ci="all")
@pytest.mark.live_page("schedule")
def test_run_pause_and_resume_a_periodic_task(web, open_tab):
    with open_tab(web, task_operator()) as page:
        page.goto("/task-results/")
        page.locator(".page-tabs").get_by_role("link", name="Schedule").click()
        row = page.locator("tr", has_text="periodic_app.tasks.send_report")
        row.get_by_role("button", name="Run now").click()
        confirm(page, "Run now")
        expect(row).to_contain_text("Waiting")
        ScheduleRow.objects.update(next_run_us=10**15)
        expect(row).to_contain_text("Overdue")
        expect(row).to_contain_text("Runs are skipped")
        other = page.locator("tr", has_text="refresh_prices")
        other.get_by_role("button", name="Pause").click()
        confirm(page, "Pause schedule")
        expect(other).to_contain_text("Paused")
        named = page.locator("tr", has_text="sync_stock:eu")
        named.get_by_role("button", name="Pause").click()
        confirm(page, "Pause schedule")
        expect(named).to_contain_text("Paused")
        expect(page.locator("tr", has_text="sync_stock:us")).not_to_contain_text("Paused")
        expect(named.get_by_role("link")).to_have_attribute("href", re.compile(r"sync_stock$"))
        looks.take(page, "tasks-schedule")
        other.get_by_role("button", name="Resume").click()
        confirm(page, "Resume schedule")
        expect(other).not_to_contain_text("Paused")
        row.get_by_role("link").last.click()
        expect(page.locator("h1")).to_contain_text("send_report")

        page.goto("/admin/coordination/schedulerow/")
        looks.check_width(page, "schedules-admin")
        page.get_by_role("link", name="sync_stock:eu").click()
        page.get_by_role("button", name="Resume schedule").click()
        page.get_by_label("Reason").fill("see incident OPS-4410")
        page.get_by_role("button", name="Resume").click()
        page.get_by_role("button", name="Pause schedule").click()
        page.get_by_label("Reason").fill("see incident OPS-4410")
        looks.check_width(page, "schedules-admin-confirm")
        page.get_by_role("button", name="Pause").click()
        expect(page.get_by_role("button", name="Resume schedule")).to_be_visible()
