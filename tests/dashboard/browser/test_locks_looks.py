"""The lock pages are complete and accessible in both themes, wide and narrow."""

import pytest
from playwright.sync_api import expect

from coordination.locks.observe.records import LockGrant
from tests.support.dashboard.browser.lock_scenes import (
    a_story,
    entangled,
    every_state,
    past_deadlocks,
)
from tests.support.dashboard.browser.looks import examine, examine_dialogs, picture, take
from tests.support.dashboard.browser.pages import MARKS, OpenTab, live
from tests.support.dashboard.locks import Teller, again, held, lock_operator, queued
from tests.support.dashboard.users import Web

pytestmark = [*MARKS, pytest.mark.cases(ci=0)]


@pytest.fixture
def moment(transactional_db: None) -> Teller:
    return every_state()


@pytest.mark.soak
def test_the_list_of_locks(web: Web, open_tab: OpenTab, moment: Teller) -> None:
    with open_tab(web, lock_operator()) as page:
        live(page, "/locks/")
        expect(page.locator("#rows tr").first).to_contain_text("Disputed")
        expect(page.locator("#rows tr").first.locator(".lease")).to_have_count(1)
        take(page, "locks")
        page.goto("/locks/?q=sate:held")
        expect(page.locator("#filter-error")).to_contain_text("Did you mean “state”?")
        live(page, "/")
        take(page, "overview-locks")
        live(page, "/verdicts/mutual_exclusion/")
        take(page, "verdict-locks")
        live(page, "/waits/")
        examine(page, "waits without a cycle")


def test_one_lock(web: Web, open_tab: OpenTab, moment: Teller) -> None:
    made = a_story(moment)
    LockGrant.objects.filter(key=made.key, ended="released").update(omitted=2)
    with open_tab(web, lock_operator()) as page:
        live(page, "/locks/redis/lock/order:88197")
        expect(page.locator("#lanes .dg .bar").first).to_be_visible()
        expect(page.locator("#lanes .lanes b")).to_have_text(
            ["orders-web-3", "orders-web-1", "orders-web-5", "batch-2", "orders-web-2"]
        )
        for card in ("#lanes", "#grants"):
            expect(page.locator(card)).to_contain_text("6 more grants were released")
        take(page, "lock")
        examine_dialogs(page, "ask")
        page.locator("#force-open").click()
        page.fill("#force-confirm", str(made.token)[-6:])
        page.fill("#force-reason", "Worker is gone, OPS-3390; the order is written by hand")
        expect(page.locator("#force-submit")).to_be_enabled()
        take(page, "lock-force")
        live(page, "/locks/redis/semaphore/api:geocoder")
        expect(page.locator("#holder li")).to_have_count(5)
        take(page, "lock-semaphore")
        live(page, "/locks/redis/barrier/phase:7")
        expect(page.locator("#sentence")).to_contain_text("2 of 4 parties have arrived")
        take(page, "lock-barrier")
        live(page, "/locks/redis/lock/ledger:eu-7")
        take(page, "lock-disputed")


def test_the_wait_for_graph(web: Web, open_tab: OpenTab, transactional_db: None) -> None:
    teller = Teller()
    past_deadlocks()
    with open_tab(web, lock_operator()) as page:
        live(page, "/waits/")
        expect(page.locator("#sentence")).to_contain_text("No owner is waiting for a lock.")
        cycle = entangled()
        teller.tell(*cycle)
        expect(page.locator("#sentence")).to_contain_text("3 owners are waiting for each other")
        expect(page.locator(".graph .node")).to_have_count(6)
        take(page, "waits")
        page.evaluate("scrollTo(0, 700)")
        picture(page, "waits-below")
        page.evaluate("scrollTo(0, 0)")
        pair = again(
            cycle[0],
            holders=[held("orders-web-5", 5)],
            waiters=[queued("orders-web-1", ago_s=4)],
            waiting=1,
        )
        teller.tell(pair)
        expect(page.locator("#sentence")).to_contain_text("2 owners are waiting for each other")
        take(page, "waits-pair")
        teller.tell(
            *(again(each, version=9, waiters=each.waiters[:1]) for each in cycle[:2]),
            again(cycle[2], version=9, waiters=[], waiting=0),
        )
        expect(page.locator("#sentence")).to_contain_text("no cycle")
        take(page, "waits-open")
