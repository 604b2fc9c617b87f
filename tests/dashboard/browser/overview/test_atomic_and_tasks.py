"""An operator finds what fails in a project that has only `atomic()` and tasks."""

import re

import pytest
from playwright.sync_api import expect

from tests.support.dashboard.browser.looks import SIZES, picture, take
from tests.support.dashboard.browser.pages import MARKS, live
from tests.support.dashboard.shop_project import running_shop
from tests.support.dashboard.users import viewer

pytestmark = [*MARKS, pytest.mark.cases(ci=0)]

OVERVIEW = "/ops/concord/"
START_MS = 120_000
PHONE_BAR = ["Overview", "Transactions", "Tasks", "Incidents"]
MENU = [*PHONE_BAR, "History", "Workers", "Verdicts", "Wait-for", "Audit log"]
PROTOCOL_TERMS = re.compile(
    r"register|\bxa\b|2pc|concord\.atomic|vote|branch|payload|seq ", re.IGNORECASE
)


def open_overview(page):
    page.set_viewport_size(SIZES["1440"])
    live(page, OVERVIEW)


def test_two_clicks_lead_to_a_failing_checkout_and_to_a_hung_task(tmp_path, open_tab):
    with running_shop(tmp_path) as web, open_tab(web, viewer()) as page:
        hung_id = page.request.get("/own/enqueue/sync_rates").text()
        page.request.get("/own/enqueue/send_receipt")
        open_overview(page)
        statuses = [page.request.get(f"/own/checkout/{parent}").status for parent in (0, 77, 77)]
        assert statuses == [200, 500, 500]
        checkout = page.locator("[data-work=commits]").get_by_role("link", name="checkout")
        hung = page.locator("[data-work=tasks]").get_by_role("link", name="sync_rates")
        expect(checkout).to_contain_text("2 of 3 failed", timeout=START_MS)
        expect(hung).to_contain_text("running for", timeout=START_MS)
        expect(page.locator("[data-work=tasks]")).to_contain_text("the mail server refused")

        checkout.click()
        page.wait_for_url(re.compile("name=checkout"))
        expect(page.locator("main")).to_contain_text("violates foreign key constraint")
        picture(page, "shop-failing-checkout")

        open_overview(page)
        hung.click()
        expect(page.locator("h1")).to_have_text("shop.tasks.sync_rates Running")
        assert hung_id in page.url

        # Starting the project is slow, so its other pages are checked here too.
        check_only_used_features_are_shown(page)
        check_task_tabs(page)
        check_page_of_a_block(page)
        check_first_lock_appears_with_its_task(page)


def check_only_used_features_are_shown(page):
    open_overview(page)
    expect(page.locator(".rail li a > .lbl")).to_have_text(MENU)
    expect(page.locator(".tabbar a")).to_contain_text(PHONE_BAR)
    expect(page.locator("#tiles h2")).to_have_text(["Atomicity", "Queue balance"])
    expect(page.locator("#figures h2")).to_have_text(["Workers"])
    take(page, "shop-overview")
    live(page, f"{OVERVIEW}workers/")
    assert "Celery" not in page.locator("main").inner_text()
    picture(page, "shop-workers")


def check_task_tabs(page):
    open_overview(page)
    page.locator(".rail").get_by_role("link", name="Tasks").click()
    for tab in ("Summary", "Schedule", "Queues", "Results"):
        page.locator(".page-tabs").get_by_role("link", name=tab).click()
        expect(page.locator(".page-tabs [aria-current]")).to_contain_text(tab)
        expect(page.locator(".rail [aria-current] > .lbl")).to_have_text("Tasks")
        picture(page, f"shop-tasks-{tab.lower()}")


def check_page_of_a_block(page):
    live(page, f"{OVERVIEW}transactions/?q=state:committed")
    picture(page, "shop-transactions")
    page.locator("#rows a").first.click()
    expect(page).to_have_title("checkout · Concord")
    expect(page.locator("h1")).to_have_text("checkout Committed")
    expect(page.locator("#timeline .lanes b")).to_have_count(2)
    assert set(page.locator("#branches td.pm").all_inner_texts()) == {"default", "billing"}
    expect(page.locator("main")).not_to_contain_text(PROTOCOL_TERMS)
    take(page, "shop-block")


def check_first_lock_appears_with_its_task(page):
    live(page, f"{OVERVIEW}locks/")
    page.request.get("/own/enqueue/rebuild_index")
    expect(page.locator("#rows")).to_contain_text("shop.tasks.rebuild_index@")
    picture(page, "shop-locks")
    open_overview(page)
    expect(page.locator(".rail [data-page=locks]")).to_be_visible()
    expect(page.locator("#tiles")).to_contain_text("Mutual exclusion")
