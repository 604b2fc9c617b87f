"""An action on all matching rows takes the filter that the box shows, entered or not."""

import json
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import pytest
from django.db import connections
from playwright.sync_api import expect

from dashboard.format.links import queue_url
from tests.support.celery_rows import store_messages
from tests.support.dashboard.browser import looks
from tests.support.dashboard.browser.pages import MARKS, live
from tests.support.dashboard.queues import with_dead_letters
from tests.support.dashboard.transactions import observe
from tests.support.dashboard.users import make_user

pytestmark = [*MARKS, pytest.mark.cases(ci=0)]


def in_thread(function, *args, **kwargs):
    """Call `function` outside the event loop that Playwright runs in this thread."""
    with ThreadPoolExecutor(1) as thread:
        result = thread.submit(function, *args, **kwargs)
        thread.submit(connections.close_all)
    return result.result()


@pytest.fixture
def page(web, open_tab):
    with open_tab(web, make_user("root", is_staff=True, is_superuser=True)) as tab:
        yield tab


def test_a_dialog_and_an_export_of_tasks_take_the_typed_filter(page):
    in_thread(store_messages, "held", 3)
    in_thread(store_messages, "held", 2, queue="bulk")
    page.goto("/celery-tasks/")
    discard = page.get_by_role("button", name="Discard all matching")
    dialog = page.get_by_role("dialog")

    page.fill("#filter", "queue:bulk")
    discard.click()
    expect(dialog).to_contain_text("Only those that match queue_name:bulk")
    expect(dialog.get_by_role("heading")).to_have_text("Discard 2 tasks")
    expect(page.locator("#rows tr")).to_have_count(2)
    looks.picture(page, "typed-filter")
    page.keyboard.press("Escape")

    in_thread(store_messages, "held", queue="bulk", task="shop.rare")
    expect(page.locator('#facets a[data-key="held"] .n')).to_have_text("3")

    page.fill("#filter", "rare")
    page.locator("#export summary").click()
    with page.expect_download() as download:
        page.get_by_role("link", name="JSON").click()
    assert json.loads(Path(download.value.path()).read_bytes())["count"] == 1

    page.fill("#filter", "state:hld")
    discard.click()
    expect(page.locator("#filter-error")).to_be_visible()
    expect(dialog).to_have_count(0)


def test_a_purge_of_dead_letters_takes_the_typed_filter(page):
    observe()
    q, ids = in_thread(with_dead_letters, 3)
    live(page, queue_url("redis", q.name))
    page.locator("#browse").click()

    page.fill("#filter", ids[0])
    page.get_by_role("button", name="Purge 3 dead letters").click()

    expect(page.locator("#bulk-submit")).to_have_text("Purge 1 dead letter")
    expect(page.get_by_role("dialog")).to_contain_text(ids[0])


def test_select_all_in_the_admin_takes_the_typed_search(page):
    in_thread(store_messages, "held", 101)
    in_thread(store_messages, "held", task="shop.rare")
    page.goto("/admin/coordination/celerymessage/?p=2")

    page.fill("#searchbar", "rare")
    page.check("#action-toggle")
    page.get_by_text("Select all 102").click()
    page.select_option("select[name=action]", "discard")
    page.locator("button[name=index]").click()

    expect(page.locator("#content h1")).to_have_text("Discard 1 task")
    expect(page.locator("#content")).to_contain_text("Only those that match “rare”")
    looks.picture(page, "admin-select-all")
