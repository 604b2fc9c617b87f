"""An operator watches the progress of a task under a real worker, and stops it."""

import json
from concurrent.futures import ThreadPoolExecutor

import pytest
from playwright.sync_api import expect

from tests.support.dashboard.browser import looks
from tests.support.dashboard.browser.pages import MARKS, live
from tests.support.dashboard.shown_tasks import import_catalog
from tests.support.dashboard.task_results import store_tasks, task_operator

pytestmark = MARKS


@pytest.fixture(scope="module", autouse=True)
def task_project():
    """Start this module's web process with a task backend."""
    default = {
        "BACKEND": "coordination.django_tasks.QueueBackend",
        "QUEUES": [],
        "OPTIONS": {"USING": "database"},
    }
    with pytest.MonkeyPatch.context() as patch:
        patch.setenv("DJANGO_SETTINGS_MODULE", "tests.support.dashboard.task_settings")
        patch.setenv("TASKS", json.dumps({"default": default}))
        yield


@pytest.fixture
def step(tmp_path):
    """The file that tells the task what to report."""
    path = tmp_path / "step"
    path.write_text("counting")
    return path


@pytest.fixture
def task_id(backend, name, worker, step):
    tasks = backend("database")
    with ThreadPoolExecutor(1) as thread:  # Playwright runs an event loop in this one
        task = import_catalog.using(queue_name=name)
        result = thread.submit(task.enqueue, str(step.parent)).result()
        thread.submit(worker, tasks).result()
    return result.id


@pytest.mark.cases(ci="all")
@pytest.mark.live_page("task-results", "task-result")
def test_bar_moves_until_the_operator_stops_the_task(web, open_tab, task_id, step):
    for state in "successful", "failed":
        store_tasks(state, 1)
    with open_tab(web, task_operator()) as page:
        bar = page.get_by_role("progressbar", name="Progress")
        live(page, "/task-results/")
        row = page.locator(f'[data-id="{task_id}"]')
        expect(row).to_contain_text("1,200 done")
        assert bar.get_attribute("value") is None
        step.write_text("importing")
        expect(bar).to_have_attribute("value", "37")
        expect(row).to_contain_text("importing <b>shoes</b>")
        expect(row.locator("td")).to_have_count(page.locator("thead tr > *").count())
        looks.picture(page, "task-list-running")

        row.get_by_role("link").click()
        live(page)
        step.write_text("indexing")
        expect(bar).to_have_attribute("value", "75")
        expect(page.locator("#progress")).to_contain_text("3,000 of 4,000")
        expect(page.locator("#runs")).to_contain_text("next attempt")
        looks.take(page, "task-running")

        step.write_text("silent")
        page.get_by_role("button", name="Stop task").click()
        page.get_by_label("Reason").fill("see incident OPS-4410")
        page.get_by_role("button", name="Stop 1 task").click()
        expect(page.locator("h1")).to_contain_text("Stopping")
        looks.picture(page, "task-stopping")
        step.write_text("indexing")
        expect(page.locator("h1")).to_contain_text("Cancelled")
        expect(page.locator("main")).to_contain_text("Stopped by otto: see incident OPS-4410")
        looks.picture(page, "task-stopped")
        page.get_by_role("button", name="Retry task").click()
        expect(page.get_by_role("dialog")).to_contain_text("Retry 1 task")
