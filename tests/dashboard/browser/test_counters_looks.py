"""The counter pages are complete and accessible in both themes, wide and narrow."""

import pytest
from playwright.sync_api import expect

from tests.support.dashboard import queues
from tests.support.dashboard.browser.counter_scenes import (
    a_story,
    at_its_bound,
    every_state,
    in_rows,
)
from tests.support.dashboard.browser.looks import examine, take, turned
from tests.support.dashboard.browser.pages import MARKS, OpenTab, live
from tests.support.dashboard.counters import counter_operator, observe, record
from tests.support.dashboard.users import Web

pytestmark = [*MARKS, pytest.mark.cases(ci=0)]


@pytest.fixture
def moment(transactional_db: None) -> None:
    every_state()


@pytest.mark.soak
def test_the_list_of_counters(web: Web, open_tab: OpenTab, moment: None) -> None:
    with open_tab(web, counter_operator()) as page:
        live(page, "/counters/")
        expect(page.locator("#rows tr").first).to_contain_text("Disputed")
        expect(page.locator("#rows tr")).to_have_count(21)
        expect(page.locator('#facets a[data-key="at_bound"] .n')).to_have_text("2")
        take(page, "counters")
        live(page, "/")
        take(page, "overview-counters")
        live(page, "/verdicts/counter_history/")
        take(page, "verdict-counters")


def test_one_counter(web: Web, open_tab: OpenTab, moment: None) -> None:
    a_story()
    with open_tab(web, counter_operator()) as page:
        live(page, "/counters/database/stock:A-7")
        expect(page.locator("#changes tbody tr")).to_have_count(18)
        expect(page.locator("#chart rect").first).to_be_visible()
        take(page, "counter")
        page.locator("#adjust-open").click()
        page.fill("#adjust-amount", "-4")
        page.fill("#adjust-reason", "Four were broken in the depot, OPS-3390")
        expect(page.locator("#adjust-submit")).to_be_enabled()
        take(page, "counter-adjust")
        page.keyboard.press("Escape")
        page.locator("#reset-open").click()
        take(page, "counter-reset")


def test_deleting_a_counter(web: Web, open_tab: OpenTab, transactional_db: None) -> None:
    a_story()
    with open_tab(web, counter_operator()) as page:
        live(page, "/counters/database/stock:A-7")
        page.locator("#delete-open").click()
        page.fill("#delete-reason", "The article was discontinued, OPS-3391")
        page.fill("#delete-confirm", page.locator("#delete [data-confirm]").first.inner_text())
        take(page, "counter-delete")
        page.locator("#delete-submit").click()
        expect(page.locator("body")).to_contain_text("Deleted the counter.")
        observe()
        expect(page.locator("#sentence")).to_contain_text("The counter was deleted.")
        expect(page.locator("#delete-open")).to_be_hidden()
        take(page, "counter-deleted")


@pytest.mark.soak
def test_disputed_sharded_and_bounded_counters(web: Web, open_tab: OpenTab, moment: None) -> None:
    in_rows()
    at_its_bound()
    with open_tab(web, counter_operator()) as page:
        live(page, "/counters/redis/stock:7")
        expect(page.locator("#sentence")).to_contain_text("it is disputed")
        take(page, "counter-disputed")
        live(page, "/counters/database/visits:shop")
        expect(page.locator("#cells tbody tr").first).to_be_visible()
        take(page, "counter-rows")
        live(page, "/counters/database/seats:A-1")
        expect(page.locator("#sentence")).to_contain_text("This is the minimum")
        take(page, "counter-bound")
        live(page, "/counters/redis/import:rows")
        examine(page, "counter, import:rows")


@pytest.mark.soak
def test_the_longest_names_and_values_are_not_cut_off(
    web: Web, open_tab: OpenTab, transactional_db: None
) -> None:
    name = "customer:4711:" + "a-part-of-a-name." * 6 + "end"
    record(name, 2**53 - 1)
    queues.record(name, ready=1)
    with open_tab(web, counter_operator()) as page:
        live(page, f"/counters/redis/{name}")
        value = page.locator("#value b")
        expect(value).to_have_text("9,007,199,254,740,991")
        for _ in turned(page):
            card = page.locator("#value").bounding_box()
            shown = value.bounding_box()
            assert card is not None
            assert shown is not None
            assert shown["x"] + shown["width"] <= card["x"] + card["width"]
        live(page, f"/queues/redis/{name}")
        examine(page, "queue with the longest name")
