"""An operator watches a group's bar fill under a real worker."""

import json
from concurrent.futures import ThreadPoolExecutor

import pytest
from playwright.sync_api import expect

from coordination.django_tasks import enqueue_many
from tests.support.dashboard.browser import looks
from tests.support.dashboard.browser.pages import MARKS, live
from tests.support.dashboard.shown_tasks import resize_photo, send_code
from tests.support.dashboard.task_results import task_operator
from tests.support.django_tasks.follow_up_tasks import finish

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
    """The file with the number of parts that may end."""
    path = tmp_path / "step"
    path.write_text("0")
    return path


@pytest.fixture
def ids(backend, name, worker, step):
    """The ids of a task that expires, and of a group's first part."""
    tasks = backend("database")

    def start():
        expiring = send_code.using(queue_name=name).enqueue()
        calls = [(pk, str(step.parent)) for pk in range(8)]
        part = resize_photo.using(queue_name=name)
        parts = enqueue_many(part, calls, then=finish.using(queue_name=name))
        worker(tasks)
        return expiring.id, parts[0].id

    with ThreadPoolExecutor(1) as thread:  # Playwright runs an event loop in this one
        return thread.submit(start).result()


@pytest.mark.cases(ci="all")
@pytest.mark.live_page("task-group")
def test_bar_fills_until_the_final_step_is_enqueued(web, open_tab, ids, step):
    expired_id, part_id = ids
    with open_tab(web, task_operator()) as page:
        bar = page.get_by_role("progressbar", name="Progress")
        live(page, f"/task-results/{part_id}/")
        looks.picture(page, "task-part")
        page.locator('a[href*="/groups/"]').click()
        live(page)
        expect(bar).to_have_attribute("value", "0")

        step.write_text("2")
        expect(bar).to_have_attribute("value", "25")
        expect(page.locator('[data-parts="pending"]')).to_have_text("6")
        step.write_text("6")
        expect(bar).to_have_attribute("value", "75")
        expect(page.locator("#failed-parts li")).to_have_count(2)
        looks.take(page, "task-group")

        step.write_text("8")
        expect(page.locator("h1")).to_contain_text("Finished")
        expect(bar).to_have_attribute("value", "100")
        page.locator("#final-step a").click()
        expect(page.locator("h1")).to_contain_text("finish")

        live(page, "/task-results/")
        row = page.locator(f'[data-id="{expired_id}"]')
        expect(row).to_contain_text("Expired")
        row.get_by_role("link").click()
        expect(page.locator("h1")).to_contain_text("Expired")
        looks.picture(page, "task-expired")
