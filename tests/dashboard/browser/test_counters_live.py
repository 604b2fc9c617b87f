"""The counter pages update live, and an operator can adjust and reset a counter."""

import secrets

import pytest
from playwright.sync_api import expect

from coordination import counter
from coordination.base.observer.polling_loop import drain
from coordination.counters.observe.importer import CounterImporter
from coordination.counters.observe.records import CounterRecord
from coordination.counters.stores.backends import event_sources
from coordination.management.subcommands.observe import make_committer
from dashboard.limits import PAGE_ROWS
from dashboard.tags.counting import signed
from tests.support.dashboard.browser.pages import MARKS, OpenTab, live
from tests.support.dashboard.counters import (
    count,
    counter_operator,
    observe,
    record,
    violate,
)
from tests.support.dashboard.queues import ago
from tests.support.dashboard.users import Web
from tests.support.observing.observer_steps import whole_share

pytestmark = [*MARKS, pytest.mark.cases(ci=0)]


# Redis is used because the web process would keep a database store's connections open.
def in_redis(value: int, **options: int) -> str:
    """Create and observe a counter in Redis, and return its name."""
    name = f"stock:{secrets.token_hex(4)}"
    counter(name, using="redis", **options).add(value)
    observe_redis()
    return name


def observe_redis() -> None:
    """Import and project the events of all Redis counters."""
    sources = [source for source in event_sources() if source.alias == "redis"]
    importer = CounterImporter(make_committer(), whole_share(), sources)
    drain(importer.step)
    observe()


REASON = "the stock was counted by hand, ticket 3390"


def test_the_list_updates_live(web: Web, open_tab: OpenTab, transactional_db: None) -> None:
    count("stock:1", 5, minimum=0)
    # Dated ahead, so that the counter is still counting after a slow page load.
    CounterRecord.objects.update(changed_at=ago(-600))
    with open_tab(web, counter_operator()) as page:
        live(page, "/counters/")
        row = page.locator('#rows tr[data-id="database stock:1"]')
        expect(row).to_contain_text("Counting")
        count("stock:1", -2, minimum=0)
        expect(row).to_contain_text(signed(-2))
        expect(row.locator("td.pb")).to_have_text("3")
        count("stock:1", -3, minimum=0)
        expect(row).to_contain_text("At bound")
        expect(page.locator('#facets a[data-key="at_bound"] .n')).to_have_text("1")
        count("stock:0", 1)
        expect(page.locator("#rows tr").first).to_contain_text("stock:0")
        page.locator("#hold").click()
        count("stock:00", 1)
        expect(page.locator("#waiting")).to_contain_text("1 new, hidden while paused")


def test_a_filter_keeps_the_rows_that_match(
    web: Web, open_tab: OpenTab, transactional_db: None
) -> None:
    count("a", 5)
    count("b", 50)
    with open_tab(web, counter_operator()) as page:
        live(page, "/counters/?q=value:>9")
        expect(page.locator("#rows tr")).to_have_count(1)
        count("a", 5)
        expect(page.locator("#rows tr")).to_have_count(2)
        count("b", -50)
        expect(page.locator("#rows tr")).to_have_count(1)


def test_a_long_list_is_paginated(web: Web, open_tab: OpenTab, transactional_db: None) -> None:
    for number in range(PAGE_ROWS + 20):
        record(f"n{number:03}", number)
    with open_tab(web, counter_operator()) as page:
        live(page, "/counters/")
        expect(page.locator("#rows tr")).to_have_count(PAGE_ROWS)
        page.get_by_role("link", name="Next").click()
        expect(page.locator("#rows tr")).to_have_count(20)
        expect(page.locator("#snapshot")).to_contain_text("not live")


@pytest.mark.cases(ci="all")
@pytest.mark.live_page("counter")
def test_the_counter_page_updates_live_and_can_adjust_the_value(
    web: Web, open_tab: OpenTab, transactional_db: None
) -> None:
    name = in_redis(10, minimum=0, maximum=40)
    with open_tab(web, counter_operator()) as page:
        live(page, f"/counters/redis/{name}")
        expect(page.locator("#value .num")).to_have_text("10")
        counter(name, minimum=0, maximum=40, using="redis").add(5)
        observe_redis()
        expect(page.locator("#value .num")).to_have_text("15")
        expect(page.locator("#changes tbody tr")).to_have_count(2)

        page.locator("#adjust-open").click()
        expect(page.locator("#adjust-submit")).to_be_disabled()
        page.fill("#adjust-amount", "-3")
        expect(page.locator("#adjust [data-becomes]")).to_have_text("It would become 12.")
        for change, figures in (4, "19. It would become 16."), (-4, "15. It would become 12."):
            counter(name, minimum=0, maximum=40, using="redis").add(change)
            observe_redis()
            expect(page.locator("#adjust")).to_contain_text(f"The value is {figures}")
        page.fill("#adjust-reason", "short")
        expect(page.locator("#adjust-submit")).to_be_disabled()
        page.fill("#adjust-reason", REASON)
        page.locator("#adjust-submit").click()
        expect(page.locator("main .note").first).to_contain_text(
            "Adjusted by -3. The value is now 12."
        )
        observe_redis()
        expect(page.locator("#value .num")).to_have_text("12")
        expect(page.locator("#changes tbody tr").first).to_contain_text("cora")
        expect(page.locator("#last")).to_contain_text(REASON)
    assert counter(name, using="redis").get() == 12


def test_reset_is_rejected_if_the_value_changed_after_the_dialog_opened(
    web: Web, open_tab: OpenTab, transactional_db: None
) -> None:
    name = in_redis(10)
    stock = counter(name, using="redis")
    with open_tab(web, counter_operator()) as page:
        live(page, f"/counters/redis/{name}")
        stock.add(5)
        observe_redis()
        expect(page.locator("#value .num")).to_have_text("15")
        page.locator("#reset-open").click()
        expect(page.locator("#reset [data-confirm]")).to_have_text("15")
        page.fill("#reset-confirm", "15")
        page.fill("#reset-reason", REASON)
        stock.add(1)
        page.locator("#reset-submit").click()
        expect(page.locator("main .note").first).to_have_attribute("data-s", "bad")
        observe_redis()
        expect(page.locator("#value .num")).to_have_text("16")
        page.locator("#reset-open").click()
        page.fill("#reset-confirm", "16")
        page.fill("#reset-reason", REASON)
        page.locator("#reset-submit").click()
        expect(page.locator("main .note").first).to_contain_text(
            "Reset from 16. The value is now 0."
        )
    assert stock.get() == 0


def test_a_violation_appears_on_an_open_page(
    web: Web, open_tab: OpenTab, transactional_db: None
) -> None:
    count("stock:7", 10)
    with open_tab(web, counter_operator()) as page:
        live(page, "/counters/database/stock:7")
        violate("database stock:7", "version 2 began at 40, but version 1 had left 10")
        expect(page.locator("#pill")).to_contain_text("Disputed")
        expect(page.locator('.rail [data-rail="miscounted"]')).to_contain_text("1")
        live(page, "/")
        page.locator("[data-cause=verdict_violated]").get_by_role("link", name="stock:7").click()
        expect(page.locator("#main")).to_contain_text("version 2 began at 40")


def test_shortcut_opens_counters_and_overview_describes_events(
    web: Web, open_tab: OpenTab, transactional_db: None
) -> None:
    with open_tab(web, counter_operator()) as page:
        live(page, "/")
        count("letters", 3)
        expect(page.locator("#events")).to_contain_text("letters changed by +3 to 3")
        page.keyboard.press("g")
        page.keyboard.press("c")
        expect(page.locator("h1")).to_have_text("Counters")
        expect(page.locator("#rows tr")).to_have_count(1)
        live(page)
