"""The controls of a list and the palette work with the keyboard, and on a phone."""

import json
import re

import pytest
from playwright.sync_api import expect

from tests.support.dashboard.browser import looks
from tests.support.dashboard.browser.pages import MARKS, live
from tests.support.dashboard.interventions import interventions
from tests.support.dashboard.locks import Teller, again, held, queued, record, save
from tests.support.dashboard.users import viewer

pytestmark = [*MARKS, pytest.mark.cases(ci=0)]

LONG = "W" * 200


def press(page, *keys):
    for key in keys:
        page.keyboard.press(key)


def exported(page):
    with page.expect_download() as download:
        page.locator("#bulk").get_by_role("button", name="Export as JSON").click()
    return json.loads(download.value.path().read_text())["rows"]


def test_a_list_is_filtered_sorted_and_selected(web, open_tab):
    interventions(8)
    interventions(1, first=9, actor=LONG, name=LONG, reason=f"because {LONG}")
    with open_tab(web, viewer()) as page:
        page.goto("/interventions/")
        expect(page.locator("#live b")).to_have_text("Snapshot")
        reason = page.locator("#rows .why").first.bounding_box()
        assert reason["width"] >= 200
        assert reason["x"] + reason["width"] <= 1440

        press(page, "j", "j", "x", "j", "j", "Shift+X", "Shift+J")
        page.locator("#rows .pick input").nth(6).click()
        page.locator("#rows .pick input").nth(8).click(modifiers=["Shift"])
        assert [row["id"] for row in exported(page)] == [8, 7, 6, 5, 3, 2, 1]
        page.locator("#time-range summary").click()
        looks.take(page, "list-selection")
        page.set_viewport_size(looks.SIZES["1440"])
        press(page, "Escape")
        expect(page.locator("#bulk")).to_contain_text("7 rows selected")
        press(page, "Shift+A")
        expect(page.locator("#bulk")).to_contain_text("9 rows selected")
        press(page, "Escape")
        expect(page.locator("#bulk")).to_be_hidden()

        press(page, "/", "o", "p", "ArrowDown", "Enter", "v")
        expect(page.get_by_role("option")).to_have_text(["vera"])
        assert not looks.broken_rules(page)
        press(page, "ArrowDown", "Enter", "Enter")
        expect(page.locator("#rows tr")).to_have_count(3)
        page.get_by_role("link", name="Object").click()
        expect(page.locator("th[aria-sort=ascending]")).to_have_text("Object")

        page.wait_for_load_state()
        page.locator("#time-range summary").click()
        local = page.evaluate("new Date('2026-03-01T06:04Z').toLocaleString('sv').slice(0, 16)")
        page.locator("#range-since").fill(local.replace(" ", "T"))
        page.get_by_role("button", name="Apply range").click()
        expect(page.locator("#rows .name")).to_have_text(["file:4", "file:7"])


def test_the_selection_survives_live_updates(web, open_tab):
    teller = Teller()
    made = [record(f"row:{i}", holders=[held("a", i + 1, left_s=3600)]) for i in range(4)]
    teller.tell(*made)
    with open_tab(web, viewer()) as page:
        live(page, "/locks/")
        press(page, "j", "j", "x", "Shift+J")
        page.locator("h1").click()
        teller.tell(again(made[2], waiters=[queued("x")] * 3, waiting=3), record("a-new-row"))
        expect(page.locator("#rows")).to_contain_text("3 waiting")
        expect(page.locator("#waiting")).to_have_text("1 new, hidden while paused")
        expect(page.locator("#rows tr:has(:checked) .pm")).to_have_text(["row:1", "row:2"])
        assert [row["name"] for row in exported(page)] == ["row:1", "row:2"]
        page.get_by_role("button", name="Clear selection").click()
        page.mouse.move(5, 5)
        expect(page.locator("#rows tr > .pick:first-child")).to_have_count(5)
        press(page, "k", "Enter")
        expect(page).to_have_url(re.compile("/locks/redis/lock/row(:|%3A)2$"))


def test_long_names_push_no_column_out_of_sight(web, open_tab):
    holders, waiters = [held(LONG, 10**15, left_s=3600)], [queued(LONG)]
    save(record(LONG, store="zookeeper", holders=holders, waiters=waiters, hold_ms_p95=10**6))
    with open_tab(web, viewer()) as page:
        page.goto("/locks/?sort=name")
        expect(page.locator("#rows .tag")).to_be_in_viewport(ratio=1)
        page.locator("#rows .pm").hover()
        expect(page.locator("#rows .pm")).to_have_attribute("title", LONG)


def test_the_palette_finds_pages_and_names(web, open_tab):
    save(record("order:7"), record("order:70"), record(f"order:{LONG[6:]}"))
    with open_tab(web, viewer()) as page:
        page.goto("/find?q=order")
        expect(page.locator("#rows tr")).to_have_count(4)
        looks.take(page, "search")
        page.set_viewport_size(looks.SIZES["390"])
        page.locator("[data-palette]:visible").click()
        page.keyboard.insert_text("order:")
        expect(page.get_by_role("option").first).to_contain_text("order:7")
        looks.take(page, "palette")
        press(page, "ArrowDown", "Enter")
        page.wait_for_url(re.compile("/locks/redis/lock/order:70$"))
        press(page, "Control+k")
        page.keyboard.type("interventions")
        press(page, "Enter")
        expect(page.locator("h1")).to_have_text("Audit log")
