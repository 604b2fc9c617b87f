"""The general pages are complete and accessible in both themes, wide and narrow."""

import pytest
from playwright.sync_api import expect

from tests.support.dashboard.browser.looks import examine, examine_dialogs, take
from tests.support.dashboard.browser.pages import MARKS, OpenTab, live
from tests.support.dashboard.browser.transaction_scenes import broken, lively, verdict
from tests.support.dashboard.browser.worker_scenes import crew
from tests.support.dashboard.interventions import every_result
from tests.support.dashboard.transactions import Story, many, observe
from tests.support.dashboard.users import Web, operator
from tests.support.dashboard.workers import tell

pytestmark = [*MARKS, pytest.mark.cases(ci=0)]


@pytest.fixture
def moment(transactional_db: None) -> dict[str, Story]:
    return lively()


def test_login(web: Web, open_tab: OpenTab) -> None:
    with open_tab(web) as page:
        page.goto("/login/")
        take(page, "login")
        # Chromium reports the status 429 as a console error.
        page.route("**/login/", lambda route: route.fulfill(response=route.fetch(), status=200))
        for _ in range(5):
            page.locator("#id_username").fill("mistyped")
            page.locator("#id_password").fill("mistyped")
            with page.expect_navigation():
                page.keyboard.press("Enter")
        expect(page.locator("h1")).to_have_text("Too many failed sign-ins")
        take(page, "locked-out")


def test_pages_while_the_guarantee_holds(web: Web, open_tab: OpenTab, moment) -> None:
    with open_tab(web, operator()) as page:
        live(page, "/")
        expect(page.locator("#tiles .st").first).to_have_text("HOLDS")
        take(page, "overview")
        live(page, "/transactions/")
        expect(page.locator("#rows tr").first).to_contain_text("In doubt")
        take(page, "transactions")
        page.goto("/transactions/?q=state:votng")
        expect(page.locator("#filter-error")).to_contain_text("Did you mean “voting”?")
        take(page, "transactions-refused")
        live(page, "/transactions/?q=state:committed%20-name:x.*")
        examine(page, "transactions that a filter leaves")
        live(page, "/verdicts/atomicity/")
        take(page, "verdict")


def test_audit_log(web: Web, open_tab: OpenTab) -> None:
    every_result()
    with open_tab(web, operator()) as page:
        live(page, "/interventions/")
        take(page, "interventions")


def test_lab(web: Web, open_tab: OpenTab) -> None:
    with open_tab(web, operator()) as page:
        live(page, "/lab/")
        expect(page.locator("#pictures svg.sw")).to_have_count(2)
        take(page, "lab")
        live(page, "/lab/?left=2pc&right=3pc-classic&left-fault=crash,4,prepare%20a2,5000&seed=x")
        page.locator("#left-log button").first.click()
        page.evaluate("scrollTo(0, 0)")  # axe rejects a button that is partly under the top bar
        examine(page, "lab with a fault")


def test_workers_of_which_one_is_silent(web: Web, open_tab: OpenTab) -> None:
    with crew(), open_tab(web, operator()) as page:
        tell("w" * 200, "q" * 200, ago_s=-3600)
        live(page, "/workers/")
        expect(page.locator("#workers .st:has-text('Silent')")).to_have_count(1)
        take(page, "workers")
        live(page, "/")
        examine(page, "overview with workers")


@pytest.mark.soak
def test_the_transaction_page_in_each_state(web: Web, open_tab: OpenTab, moment) -> None:
    with open_tab(web, operator()) as page:
        for name, story in moment.items():
            live(page, f"/transactions/{story.gid}/")
            expect(page.locator(".dg svg.sw")).to_be_visible()
            take(page, f"transaction-{name}")
        live(page, f"/transactions/{moment['doubt'].gid}/?at=2")
        expect(page.locator(".log .later").first).to_be_visible()
        examine(page, "a transaction as it was")
        live(page, f"/transactions/{moment['doubt'].gid}/")
        examine_dialogs(page, "help", "more")
        page.locator("#resolve-open").click()
        page.fill("#resolve-confirm", moment["doubt"].gid[-6:])
        page.fill("#resolve-reason", "Gateway down, OPS-3390; no charge at the bank")
        take(page, "resolve")


@pytest.mark.soak
def test_pages_while_the_guarantee_is_violated(web: Web, open_tab: OpenTab, moment) -> None:
    broken(moment["astray"])
    with open_tab(web, operator()) as page:
        live(page, "/")
        expect(page.locator("[data-cause=verdict_violated] h2")).to_have_text(
            "Atomicity is violated"
        )
        take(page, "overview-violated")
        live(page, "/verdicts/atomicity/")
        take(page, "verdict-violated")
        page.locator("[data-open=acknowledge]").click()
        take(page, "acknowledge")


@pytest.mark.cases(ci="all")
@pytest.mark.live_page("overview")
def test_an_outdated_verdict_becomes_unproven_without_a_reload(web: Web, open_tab: OpenTab) -> None:
    observe(*many(30))
    with open_tab(web, operator()) as page:
        live(page, "/")
        verdict(state="HOLDS", checked=30)
        expect(page.locator("#tiles .st").first).to_have_text("HOLDS")
        verdict(state="HOLDS", checked=30, period_s=4.0)
        expect(page.locator("#tiles .st").first).to_have_text("UNPROVEN")
        take(page, "overview-unproven")
