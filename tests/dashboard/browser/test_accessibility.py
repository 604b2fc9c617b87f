"""Empty pages and the admin's confirmation pages meet WCAG 2.2 AA.

Pages with data are checked by the appearance tests.
"""

import pytest
from playwright.sync_api import expect

from tests.support.dashboard.browser import counter_scenes, lock_scenes
from tests.support.dashboard.browser.looks import broken_rules, examine, turned
from tests.support.dashboard.browser.pages import MARKS, OpenTab, live
from tests.support.dashboard.counters import counter_operator
from tests.support.dashboard.locks import lock_operator
from tests.support.dashboard.users import Web

pytestmark = [*MARKS, pytest.mark.cases(ci=0)]


def test_axe_detects_planted_violations(web: Web, open_tab: OpenTab) -> None:
    with open_tab(web) as page:
        page.goto("/login/")
        page.evaluate(
            """() => document.querySelector("main").insertAdjacentHTML(
                "beforeend", "<p id=pale>pale</p><button></button>")"""
        )
        page.evaluate(
            "document.getElementById('pale').style.setProperty('color', 'rgb(128 128 128 / 20%)')"
        )
        found = " ".join(broken_rules(page))
    assert "color-contrast" in found
    assert "button-name" in found


@pytest.mark.soak
@pytest.mark.timeout(300)
def test_empty_pages_are_accessible(web: Web, open_tab: OpenTab) -> None:
    with open_tab(web, lock_operator()) as page:
        for address in (
            "/",
            "/transactions/",
            "/locks/",
            "/counters/",
            "/queues/",
            "/caches/",
            "/waits/",
            "/workers/",
            "/verdicts/atomicity/",
        ):
            live(page, address)
            examine(page, f"{address} empty")


def test_admin_confirmation_pages_are_accessible(web: Web, open_tab: OpenTab) -> None:
    lock_scenes.every_state()
    counter_scenes.every_state()
    for user, record, actions in (
        (lock_operator(), "lockrecord", ["force_release"]),
        (counter_operator(), "counterrecord", ["adjust", "reset"]),
    ):
        with open_tab(web, user) as page:
            for action in actions:
                page.goto(f"/admin/coordination/{record}/")
                page.locator("input.action-select").first.check()
                page.locator("select[name=action]").select_option(action)
                page.locator("button[name=index]").click()
                expect(page.locator("#id_reason")).to_be_visible()
                # The rest of the page belongs to Django's admin.
                for look in turned(page):
                    assert broken_rules(page, "#content") == [], f"{action}, {look}"
            live(page, "/")
