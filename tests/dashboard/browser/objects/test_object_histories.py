"""The histories on an object's page are readable, and paging them loses no live row."""

import pytest
from django.contrib.auth.models import User
from playwright.sync_api import expect

from coordination.security.audit.actions import Action
from coordination.security.audit.api import intervention
from coordination.security.audit.results import ONE_CHANGE
from tests.support.audit_log import WHO
from tests.support.dashboard import counters, locks
from tests.support.dashboard.browser.looks import take
from tests.support.dashboard.browser.pages import MARKS, live

pytestmark = [*MARKS, pytest.mark.cases(ci=0)]

CUT_OFF = """(table) => [table.parentElement, ...table.querySelectorAll("td")]
    .filter((each) => each.scrollWidth > each.clientWidth).map((each) => each.textContent)"""


@pytest.mark.usefixtures("transactional_db")
def test_no_grant_is_cut_off_at_1280_px(web, open_tab):
    held = locks.record("order:1")
    locks.save(held)
    owner = "orders-web-7c9d8f6b54-x2k4p.eu-west-1.compute.internal:48213:a1b2c3"
    for number in range(62):
        token, ago_s = 1_798_034_411_000_000 + number, 1_000 - number
        ending = {"ended": "forced", "ended_at": locks.now(), **WHO}
        locks.grant(held, token, owner, ago_s=ago_s, **ending)
    before = {"store": "redis", "kind": "lock"}
    with intervention(
        Action.FORCE_RELEASE_LOCK, object="lock", name="order:1", before=before, **WHO
    ) as entry:
        entry.counts = ONE_CHANGE
    with open_tab(web, User.objects.create_superuser("otto")) as page:
        page.set_viewport_size({"width": 1280, "height": 800})
        live(page, "/locks/redis/lock/order:1")
        assert page.locator("#grants table").evaluate(CUT_OFF) == []
        expect(page.locator("#grants tbody tr").first).to_contain_text("alice: the holder is stuck")

        page.locator("[data-pager=grants]").get_by_text("Older").click()
        expect(page.locator("#grants tbody tr")).to_have_count(2)
        assert page.locator("#grants table").evaluate(CUT_OFF) == []
        take(page, "lock-older-grants")


@pytest.mark.usefixtures("transactional_db")
def test_older_changes_start_where_the_live_table_ends(web, open_tab):
    counters.count("stock", *[1] * 60)
    with open_tab(web, counters.counter_operator()) as page:
        live(page, "/counters/database/stock")
        older = page.locator("[data-pager=changes]").get_by_text("Older")
        expect(older).to_be_hidden()
        counters.count("stock", 1, 1)
        older.click()

        versions = page.locator("#changes tbody td:first-child")
        expect(versions).to_have_text(["2", "1"])
        counters.count("stock", 1)
        expect(page.locator("#value")).to_contain_text("63")
        expect(versions).to_have_text(["2", "1"])
        take(page, "counter-older-changes")
        page.locator("[data-pager=changes]").get_by_text("Newest").click()
        expect(versions.first).to_have_text("63")
