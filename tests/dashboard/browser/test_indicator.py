"""The indicator says "Live" only while all of the page's data is current."""

import json

import pytest
from playwright.sync_api import expect

from tests.support.dashboard.browser.pages import MARKS, live
from tests.support.dashboard.counters import record
from tests.support.dashboard.locked_tables import locked
from tests.support.dashboard.users import viewer

pytestmark = [*MARKS, pytest.mark.cases(ci=0)]


@pytest.mark.parametrize("label", ["Live", pytest.param("Polling", marks=pytest.mark.soak)])
def test_a_page_is_stale_while_its_list_cannot_be_read(web, open_tab, label):
    record("visits", 1)
    with open_tab(web, viewer()) as page:
        if label == "Polling":
            page.route_web_socket("**/ws/concord-feed*", lambda socket: socket.close())
        page.goto("/counters/")
        expect(page.locator("#live b")).to_have_text(label)
        with locked("concord_counter_record"):
            expect(page.locator("#live b")).to_contain_text("Stale")
            expect(page.locator("#stale-notice")).to_contain_text("cannot read its data")
        expect(page.locator("#live b")).to_have_text(label)
        expect(page.locator("#stale-notice")).to_be_hidden()


def test_heartbeats_alone_do_not_make_a_page_live(web, open_tab):
    rail = {"total_counters": 777}
    heartbeat = json.dumps({"t": "hb", "seq": 1, "cause": "", "rail": rail})
    with open_tab(web, viewer()) as page:
        live(page, "/incidents/losses/")
        expect(page.locator("#live b")).to_have_text("Snapshot")

        page.route_web_socket(
            "**/ws/concord-feed*",
            lambda socket: socket.on_message(lambda _: socket.send(heartbeat)),
        )
        page.goto("/counters/")
        expect(page.locator("[data-total=total_counters]").first).to_contain_text("777")
        assert page.locator("#live").get_attribute("data-s") in {"connecting", "stale"}
