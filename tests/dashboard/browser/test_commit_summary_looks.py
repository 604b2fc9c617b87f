"""The wait-for page leads to a deadlock's error, and the summary fits and is accessible."""

import pytest
from playwright.sync_api import expect

from coordination.transactions.core.endings import Ending
from tests.support.dashboard.browser import looks
from tests.support.dashboard.browser.pages import MARKS
from tests.support.dashboard.transactions import Story, observe
from tests.support.dashboard.users import viewer
from tests.support.transactions.ending_counts import a_count, store

pytestmark = [*MARKS, pytest.mark.cases(ci=0)]

FOREIGN_KEY = (
    'IntegrityError: insert or update on table "shop_payment" violates foreign key constraint '
    '"shop_payment_customer_id_5f3a91c2_fk_shop_customer_id"'
)


def test_from_a_deadlock_to_the_summary(web, open_tab):
    observe(Story(ago_s=20).committed())
    store(
        a_count(error=FOREIGN_KEY, count=1770),
        a_count(error="DeadlockDetected: deadlock detected", count=36, deadlocks=36),
        a_count(ending=Ending.DONE, count=12, total_ms=2400, longest_ms=2100),
        a_count("n" * 200, Ending.REFUSED, error="pay voted no: declined", last_gid="shop-1"),
    )
    with open_tab(web, viewer()) as page:
        page.goto("/waits/")
        expect(page.locator("#block-deadlocks")).to_contain_text("36")
        looks.take(page, "waits-blocks")
        page.locator("#block-deadlocks").get_by_role("link", name="checkout").click()
        expect(page.locator("main tbody tr")).to_contain_text("deadlock detected")
        page.get_by_role("link", name="Show all names").click()
        expect(page.locator(".task-summary")).to_contain_text("declined")
        expect(page.locator("#windows")).to_contain_text("100%")
        looks.take(page, "commit-summary")
