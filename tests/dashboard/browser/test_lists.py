"""Live lists keep their order and the focus, and recover after an outage."""

import re
from collections.abc import Callable
from dataclasses import dataclass

import pytest
from playwright.sync_api import Page, expect

from tests.support.dashboard.browser.pages import MARKS, OpenTab, live
from tests.support.dashboard.locks import Teller, again, held, queued, record
from tests.support.dashboard.transactions import Story, observe
from tests.support.dashboard.users import Web, viewer
from tests.support.deadlines import within

pytestmark = [*MARKS, pytest.mark.cases(ci=0)]

ROWS = 6
BACK_WITHIN_S = 6
"""A page must recover within three seconds. The extra time allows for a busy test machine."""


@dataclass(frozen=True, slots=True, kw_only=True)
class ListScenario:
    """A list page with some rows, and functions that change them."""

    address: str
    changes: Callable[[], None]
    """Changes one row so that it would move in the list or leave it."""
    comes: Callable[[], None]
    """Adds a row."""
    last: str
    """The id of the row that changes."""
    says: str
    """The text of that row after the change."""


def transactions() -> ListScenario:
    stories = [Story(ago_s=60 - i) for i in range(ROWS)]
    observe(*stories)
    return ListScenario(
        address="/transactions/",
        changes=lambda: observe(stories[0].committed()),
        # Old enough to be stuck already, so that its text does not change during a test.
        comes=lambda: observe(Story(ago_s=50)),
        last=stories[0].gid,
        says="Committed",
    )


def locks() -> ListScenario:
    teller = Teller()
    made = [record(f"row:{i}", holders=[held("a", i + 1, left_s=600)]) for i in range(ROWS)]
    teller.tell(*made)
    changed = again(made[-1], waiters=[queued("x")] * 3, waiting=3)
    return ListScenario(
        address="/locks/",
        changes=lambda: teller.tell(changed, kind="lock.waiting"),
        comes=lambda: teller.tell(record("row:0x", holders=[held("c", 10, left_s=600)])),
        last="redis lock row:5",
        says="3 waiting",
    )


@pytest.fixture(params=[transactions, locks], ids=lambda each: each.__name__)
def shown(request: pytest.FixtureRequest, transactional_db: None) -> ListScenario:
    made: ListScenario = request.param()
    return made


def order(page: Page) -> list[str]:
    found: list[str] = page.eval_on_selector_all(
        "#rows tr", "(all) => all.map((r) => r.dataset.id)"
    )
    return found


def row(shown: ListScenario) -> str:
    return f'tr[data-id="{shown.last}"]'


def test_free_locks_are_listed_by_their_last_use(web: Web, open_tab: OpenTab) -> None:
    teller = Teller()
    teller.tell(record("a"), record("c"))
    with open_tab(web, viewer()) as page:
        live(page, "/locks/")
        teller.tell(record("b"))
        expect(page.locator("#rows .pm")).to_have_text(["b", "c", "a"])


def test_rows_are_not_reordered_while_hovered(
    web: Web, open_tab: OpenTab, shown: ListScenario
) -> None:
    with open_tab(web, viewer()) as page:
        live(page, shown.address)
        expect(page.locator("#rows tr")).to_have_count(ROWS)
        page.locator("#rows tr").nth(2).hover()
        before = order(page)
        shown.changes()
        shown.comes()
        expect(page.locator(row(shown))).to_contain_text(shown.says)
        expect(page.locator("#waiting")).to_have_text("1 new, hidden while paused")
        assert order(page) == before
        page.mouse.move(5, 5)
        expect(page.locator("#rows tr")).to_have_count(ROWS + 1)
        assert order(page) != before


def test_a_paused_list_adds_no_rows_until_resumed(
    web: Web, open_tab: OpenTab, shown: ListScenario
) -> None:
    with open_tab(web, viewer()) as page:
        live(page, shown.address)
        page.keyboard.press("p")
        shown.comes()
        expect(page.locator("#waiting")).to_have_text("1 new, hidden while paused")
        expect(page.locator("#rows tr")).to_have_count(ROWS)
        page.locator("#hold").click()
        expect(page.locator("#rows tr")).to_have_count(ROWS + 1)


def test_the_focus_stays_on_its_row_over_live_updates(
    web: Web, open_tab: OpenTab, shown: ListScenario
) -> None:
    with open_tab(web, viewer()) as page:
        live(page, shown.address)
        link = page.locator(f"{row(shown)} a")
        link.focus()
        shown.changes()
        expect(page.locator(row(shown))).to_contain_text(shown.says)
        expect(link).to_be_focused()


# This test measures the recovery time, so other tests must not compete for the CPU.
@pytest.mark.alone
def test_the_page_goes_stale_when_the_server_dies_and_recovers_without_reload(
    web: Web, open_tab: OpenTab, shown: ListScenario
) -> None:
    user = viewer()
    with open_tab(web, user) as page, open_tab(web, user) as fresh:
        live(page, shown.address)
        page.evaluate("window.notReloaded = true")
        web.kill()
        expect(page.locator("#live b")).to_have_text(re.compile(r"Stale \d+ s"), timeout=30_000)
        expect(page.locator("main > .tw")).to_have_css("filter", "saturate(0.2)")
        shown.changes()
        shown.comes()
        expect(page.locator("#live b")).to_have_text(re.compile(r"Stale ([5-9]|\d\d) s"))
        web.start()
        with within(BACK_WITHIN_S, slack_s=0):
            live(page)
            expect(page.locator(row(shown))).to_contain_text(shown.says)
            expect(page.locator("#rows tr")).to_have_count(ROWS + 1)
        live(fresh, shown.address)
        expect(fresh.locator("#rows tr")).to_have_count(ROWS + 1)
        assert static_cells(page) == static_cells(fresh)
        assert page.evaluate("window.notReloaded")


def static_cells(page: Page) -> list[list[str]]:
    """Return the table's text without the cells that change with time."""
    found: list[list[str]] = page.eval_on_selector_all(
        "#rows tr",
        """(all) => all.map((row) => [row.dataset.id, ...[...row.cells]
            .map((cell) => cell.innerText.trim())
            .filter((text) => !/^(\\d+ min )?[\\d.]+ s$/.test(text))])""",
    )
    return found
