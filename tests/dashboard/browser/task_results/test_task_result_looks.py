"""The pages for results of Django's tasks fit their viewport and are accessible."""

import json
from concurrent.futures import ThreadPoolExecutor

import pytest
from django.db import connections
from playwright.sync_api import expect

from coordination.django_tasks.tables import TaskRow
from tests.support.dashboard.browser import looks
from tests.support.dashboard.browser.pages import MARKS
from tests.support.dashboard.task_results import every_status
from tests.support.dashboard.users import viewer

pytestmark = [*MARKS, pytest.mark.cases(ci=0)]


@pytest.fixture(scope="module", autouse=True)
def no_task_backend():
    """Start this module's web process without a task backend."""
    with pytest.MonkeyPatch.context() as patch:
        patch.setenv("DJANGO_SETTINGS_MODULE", "tests.support.dashboard.task_settings")
        patch.setenv("TASKS", "{}")
        yield


def test_list_detail_and_setup_pages(web, open_tab, database, name, settings):
    with ThreadPoolExecutor(1) as thread:  # Playwright runs an event loop in this one
        ids = thread.submit(every_status, database, name).result()
        thread.submit(connections.close_all).result()
    retried = TaskRow.objects.filter(pk=ids["retried"])
    retried.update(call=retried.get().call | {"task": "t" * 200, "queue": "q" * 200})
    run = {"attempts": 1, "ended_ms": 1_800_000_000_000, "worker": "worker-7:4242"}
    runs = [
        run | {"number": 8, "exception": "Postpone", "outage": ""},
        run | {"number": 9, "exception": "OperationalError", "outage": "reporting"},
    ]
    retried.update(call=retried.get().call | {"free_runs": runs})
    user = viewer()
    with open_tab(web, user) as page:
        page.goto("/task-results/")
        expect(page.locator("main h2")).to_have_text("No task backend uses Concord")
        looks.take(page, "task-results-setup")
    web.stop()
    web.environment["TASKS"] = json.dumps(settings.TASKS)
    web.start()
    with open_tab(web, user) as page:
        page.goto("/task-results/")
        expect(page.get_by_role("columnheader", name="Duration")).to_be_in_viewport(ratio=1)
        looks.take(page, "task-results")
        page.set_viewport_size({"width": 1440, "height": 900})
        page.locator(".page-tabs").get_by_role("link", name="Summary").click()
        expect(page.locator("h1")).to_have_text("Task summary")
        looks.take(page, "task-summary")
        page.get_by_role("link", name="ValueError").click()
        expect(page.locator("details[open] pre")).to_contain_text("ValueError")
        expect(page.locator("#runs")).to_contain_text("7 earlier free runs")
        looks.take(page, "task-result")
        page.goto(f"/task-results/{ids['failed']}/")
        expect(page.locator(".task-reason")).to_be_visible()
        looks.take(page, "task-failed")
