"""The cache pages are complete and accessible in both themes, wide and narrow."""

import secrets

import pytest
from django.db.models.functions import Now
from playwright.sync_api import expect

from coordination.caches.observe.records import CacheRecord
from coordination.membership.api import Membership
from tests.support.dashboard.browser.cache_scenes import every_state
from tests.support.dashboard.browser.looks import examine, take, turned
from tests.support.dashboard.browser.pages import MARKS, OpenTab, live
from tests.support.dashboard.caches import cache_operator
from tests.support.dashboard.users import Web

pytestmark = [*MARKS, pytest.mark.cases(ci=0)]


@pytest.fixture
def rates(transactional_db: None) -> CacheRecord:
    return every_state()


@pytest.mark.soak
def test_the_list_of_caches(web: Web, open_tab: OpenTab, rates: CacheRecord) -> None:
    with open_tab(web, cache_operator()) as page:
        live(page, "/caches/")
        expect(page.locator("#rows tr").first).to_contain_text("Bound exceeded")
        expect(page.locator("#history .hist")).to_be_visible()
        take(page, "caches")


def test_one_cache(web: Web, open_tab: OpenTab, rates: CacheRecord) -> None:
    with open_tab(web, cache_operator()) as page:
        live(page, "/caches/rates/")
        expect(page.locator("#history .hist")).to_be_visible()
        expect(page.locator("#processes tbody tr")).to_have_count(3)
        take(page, "cache")
        live(page, "/caches/rates/?key=EUR")
        expect(page.locator(".tiers tbody tr").first).to_contain_text("Redis")
        cut = "each => each.scrollWidth - each.parentElement.clientWidth"
        for _ in turned(page):
            assert page.locator(".tiers").evaluate(cut) <= 0
        examine(page, "cache, one key")
        page.locator("#invalidate-open").click()
        page.fill("#invalidate-key", "eur:")
        page.locator("#invalidate label.opt", has_text="All keys with this prefix").click()
        page.fill("#invalidate-reason", "The feed sent wrong rates, OPS-4410")
        expect(page.locator("#invalidate-submit")).to_have_text("Invalidate the prefix")
        take(page, "cache-invalidate")
        page.keyboard.press("Escape")
        CacheRecord.objects.update(seen_at=Now())  # no auditor runs, so the records age
        live(page, "/caches/prices/")
        expect(page.locator("#sentence")).to_contain_text("news of it never came")
        take(page, "cache-disputed")
        live(page, "/caches/catalog/")
        expect(page.locator("#journal")).to_contain_text("48,211")
        take(page, "cache-write-back")


def test_a_ring(web: Web, open_tab: OpenTab, rates: CacheRecord) -> None:
    name = secrets.token_hex(100)
    joined = [Membership(name) for _ in range(4)]
    for i, each in enumerate(joined):
        each.join(f"orders-web-{i}", weight=2 if i == 3 else 1)
    with open_tab(web, cache_operator()) as page:
        live(page, f"/ring/?name={name}&join=orders-web-5&key=eur")
        expect(page.locator("#moves")).to_contain_text("If orders-web-5 joined")
        take(page, "ring")
        page.goto("/rings/")
        expect(page.locator("#rows")).to_contain_text("orders-web-3")
        take(page, "rings")
        live(page, "/ring/")
        examine(page, "ring that nobody chose")
    for each in joined:
        each.leave()
