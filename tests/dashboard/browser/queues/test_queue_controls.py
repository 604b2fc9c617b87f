"""A queue's page offers each action that its state and the user's permissions allow."""

from concurrent.futures import ThreadPoolExecutor

import pytest
from django.db import connections
from playwright.sync_api import expect

from coordination.queues.bulk.tables import BulkAction, BulkState
from coordination.queues.observe.records import QueueRecord
from dashboard.format.links import queue_url
from tests.support.dashboard.browser import looks
from tests.support.dashboard.browser.pages import MARKS, live
from tests.support.dashboard.queues import again, record, sweep, with_dead_letters
from tests.support.dashboard.transactions import observe
from tests.support.dashboard.users import make_user

pytestmark = [*MARKS, pytest.mark.cases(ci=0)]


def in_thread(function, *args, **kwargs):
    """Call `function` outside the event loop that Playwright runs in this thread."""
    with ThreadPoolExecutor(1) as thread:
        result = thread.submit(function, *args, **kwargs)
        thread.submit(connections.close_all)
    return result.result()


def test_an_operation_is_resumed_without_the_permission_to_pause(web, open_tab):
    observe()
    row = record("emails")
    sweep(row, BulkAction.PURGE, BulkState.STOPPED, done=2, at_most=9, error="It has failed.")
    with open_tab(web, make_user("bea", "view_dashboard", "control_bulk_operation")) as page:
        live(page, "/queues/redis/emails")

        with page.expect_response(lambda response: response.request.method == "POST") as posted:
            page.get_by_role("button", name="Resume operation").click()

        assert posted.value.status == 303


@pytest.mark.parametrize("paused", ["consuming", "publishing"])
def test_a_partly_paused_queue_can_be_paused_fully(web, open_tab, paused):
    observe()
    q, _ids = in_thread(with_dead_letters, 1)
    in_thread(q.pause, **{"consuming": False, "publishing": False, paused: True})
    again(QueueRecord.objects.get(name=q.name), **{f"{paused}_paused": True})
    with open_tab(web, make_user("pia", "view_dashboard", "pause_queue")) as page:
        live(page, queue_url("redis", q.name))
        expect(page.locator("#resume-open")).to_be_visible()

        page.locator("#pause-open").click()
        expect(page.locator(f"#pause [name={paused}]")).to_be_disabled()
        page.fill("#pause-reason", "the mail server is being replaced")
        looks.picture(page, "pause-the-rest")
        page.locator("#pause-submit").click()

        expect(page.get_by_text("Paused publishing and consuming.")).to_be_visible()
    stats = in_thread(q.stats)
    assert (stats.consuming_paused, stats.publishing_paused) == (True, True)
