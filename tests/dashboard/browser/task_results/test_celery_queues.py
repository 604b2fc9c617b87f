"""An operator sees which Celery queue has no worker, and how long tasks wait."""

import pytest
from playwright.sync_api import expect

from tests.support.celery_rows import store_messages
from tests.support.dashboard.browser import looks
from tests.support.dashboard.browser.pages import MARKS
from tests.support.dashboard.users import viewer

pytestmark = [*MARKS, pytest.mark.cases(ci=0)]


def test_a_queue_that_never_had_a_worker_shows_its_longest_wait(web, open_tab):
    store_messages("sent", 12, queue="export", ago_s=7_500)
    store_messages("succeeded", 30, task="shop.billing.tasks.send_monthly_invoice_reminder")
    store_messages("failed", 2, ago_s=20, error="SMTPRecipientsRefused")
    with open_tab(web, viewer()) as page:
        page.goto("/workers/")
        row = page.locator("#queues tr", has_text="export")
        expect(row).to_contain_text("No worker")
        expect(row).to_contain_text("2 h 5 min")
        looks.take(page, "celery-workers")
        page.goto("/celery-summary/?range=7d")
        expect(page.locator("#shortened")).to_be_visible()
        looks.take(page, "celery-waits")
