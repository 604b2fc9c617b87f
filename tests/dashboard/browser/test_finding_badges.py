"""Open pages follow health: a finding replaces a green state, and old figures lose their colour."""

import pytest
from playwright.sync_api import expect

from coordination.caches.observe.records import CacheRecord
from examples.bank.seed_data import seed
from tests.support.dashboard import caches, counters, queues
from tests.support.dashboard.browser.looks import take
from tests.support.dashboard.browser.pages import MARKS, live
from tests.support.dashboard.findings import stuck_lock
from tests.support.dashboard.locked_tables import locked
from tests.support.dashboard.users import viewer
from tests.support.health import all_processes_running

pytestmark = [*MARKS, pytest.mark.cases(ci=0)]

JOURNAL = {"acknowledged": 9, "database": 9, "journal": 0, "dead": 0, "missing": 0, "oldest_s": 0}


def expect_visible(locator, text):
    expect(locator).to_have_text(text, use_inner_text=True)


def test_a_finding_replaces_a_green_state_until_it_ends(web, open_tab):
    fresh = caches.ago(-600)
    caches.record("prices", policy="write-back", journal=JOURNAL, seen_at=fresh, heard_at=fresh)
    queues.record("emails", dead=2, seen_at=fresh)
    stuck_lock("nightly")
    with all_processes_running(), open_tab(web, viewer()) as page:
        live(page, "/caches/")
        expect_visible(page.locator("td.ps"), "Within bound")
        CacheRecord.objects.update(journal=JOURNAL | {"database": 8, "dead": 1})
        expect_visible(page.locator("td.ps"), "Rejected writes")
        take(page, "findings/caches")

        live(page, "/caches/prices/")
        expect_visible(page.locator("h1"), "prices Rejected writes")
        expect_visible(page.locator(".lead:visible"), "The cache prices has dead letters")
        take(page, "findings/cache")
        CacheRecord.objects.update(journal=JOURNAL)
        expect_visible(page.locator("h1"), "prices Within bound")
        expect_visible(page.locator(".lead:visible"), "No read exceeded the maximum staleness.")

        live(page, "/queues/")
        expect(page.locator("td.ps .finding")).to_be_attached()
        expect_visible(page.locator("td.ps"), "Dead letters")  # only once
        live(page, "/locks/")
        expect(page.locator("td.ps .st")).to_be_visible()
        expect_visible(page.locator("td.ps .finding"), "Stuck")
        take(page, "findings/locks")


def test_old_figures_on_the_overview_show_their_age_and_are_not_green(web, open_tab):
    queues.record("emails", ready=1, seen_at=queues.ago(-600))
    counters.holds()
    seed(2)
    with all_processes_running(), open_tab(web, viewer()) as page:
        live(page, "/")
        expect(page.locator("[data-group=queues]")).to_be_visible()
        expect(page.locator("#tiles [data-v=ok]").first).to_be_visible()
        expect(page.locator("#panels [data-s=ok]").first).to_be_visible()
        expect(page.locator(".last-read")).to_have_count(0)
        with locked("concord_verdict"):
            expect(page.locator("[data-group=queues] .last-read")).to_contain_text("As of")
            expect(page.locator("#panels [data-s=ok], #tiles [data-v=ok]")).to_have_count(0)
            take(page, "findings/overview")
        expect(page.locator(".last-read")).to_have_count(0)
