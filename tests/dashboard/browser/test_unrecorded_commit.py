"""An operator finds, retries and aborts a block's commit that has not ended."""

import pytest
from playwright.sync_api import expect

from coordination import conf
from coordination.health.api import read_health, unfinished_commits
from coordination.kernel.transaction_ids import make_gid
from coordination.transactions import operations
from coordination.transactions.core.branch_names import BranchName
from coordination.transactions.deciding import records
from tests.support.dashboard.browser import looks
from tests.support.dashboard.browser.pages import MARKS, live
from tests.support.dashboard.transactions import observe
from tests.support.dashboard.users import operator
from tests.support.transactions.block.abandoned_commits import BANKS, restored
from tests.support.transactions.block.writes import add, elsewhere
from tests.support.transactions.ledger import execute, prepared
from tests.support.waiting import until

pytestmark = [*MARKS, pytest.mark.usefixtures("ledgers"), pytest.mark.cases(ci=0)]


def leave_prepared():
    """Do what a killed caller has done. A process that runs Playwright cannot fork one."""
    name = BranchName(
        gid=make_gid(conf.current().node, 1, bytes(8)),
        seq=2,
        decider_identity=execute("bank_a", f"SELECT {records.IDENTITY}")[0][0],
        limit_ms=10_000,
        has_messages=False,
        has_readers=False,
        tags=BANKS,
        label="shop.views.checkout",
    )
    execute("bank_b", "BEGIN")
    add("bank_b")
    execute("bank_b", f"PREPARE TRANSACTION '{name}'")
    return name.gid


def test_page_names_the_database_in_the_way_and_retries(web, open_tab):
    gid = elsewhere(leave_prepared)
    with open_tab(web, operator()) as page:
        with restored("bank_a"):
            page.goto(f"/transactions/{gid}/")
            expect(page.locator("#explanation")).to_contain_text("'bank_a' was removed or replaced")
            looks.take(page, "commit-orphaned")

        page.locator("#retry").click()

        expect(page.locator("#facts")).to_contain_text("aborted")
        looks.take(page, "commit-ended")
    assert prepared("bank_b") == []


def test_list_leads_to_the_commit_and_its_abort(web, open_tab, admin_user):
    gid = elsewhere(leave_prepared)
    until(lambda: read_health(fresh=True) and unfinished_commits())
    with open_tab(web, admin_user) as page:
        page.goto("/admin/coordination/transaction/")
        expect(page.locator("#live-commits button")).to_have_text(["Retry now", "Abort"])
        looks.check_width(page, "commit-admin")
        # The web process has its own health, which may date from before this commit.
        until(lambda: page.goto("/transactions/") and page.locator("#unrecorded").count())
        looks.take(page, "commit-listed")
        page.locator("#unrecorded").get_by_role("link", name="shop.views.checkout").click()
        with restored("bank_a"):
            page.locator("#retry").click()
            expect(page.locator("main")).to_contain_text("Rows may still be locked in: bank_b")
            looks.take(page, "commit-still-locked")

        page.locator("#resolve-open").click()
        page.locator("#resolve-confirm").fill(gid[-6:])
        page.locator("#resolve-reason").fill("its caller was killed")
        looks.take(page, "commit-abort")
        page.locator("#resolve-submit").click()

        expect(page.locator("#facts")).to_contain_text("its caller was killed")
    assert prepared("bank_b") == []


def abort(gid):
    elsewhere(lambda: operations.resolve(gid, outcome="aborted", actor="ada", reason="it is gone"))


@pytest.mark.cases(ci="all")
@pytest.mark.live_page("commit")
def test_page_follows_the_commit_until_it_has_a_timeline(web, open_tab):
    gid = elsewhere(leave_prepared)
    with open_tab(web, operator()) as page:
        live(page, f"/transactions/{gid}/")
        page.evaluate("window.isSameDocument = true")
        page.locator("#retry").focus()
        facts = page.locator("#facts")
        expect(facts).not_to_have_text(facts.text_content())  # its age grows
        expect(page.locator("#retry")).to_be_focused()

        abort(gid)
        expect(page.locator("h1")).to_contain_text("Aborted")
        expect(page.locator("#resolve-open")).to_be_disabled()
        expect(page.locator("#explanation")).to_have_count(0)

        read_health(fresh=True)
        observe()
        expect(page.locator("#timeline .lanes")).to_contain_text("bank_b")
        live(page)
        assert page.evaluate("window.isSameDocument")
        looks.picture(page, "commit-filled-in")


def test_update_waits_for_an_open_dialog(web, open_tab):
    gid = elsewhere(leave_prepared)
    with open_tab(web, operator()) as page:
        live(page, f"/transactions/{gid}/")
        page.locator("#resolve-open").click()
        page.locator("#resolve-reason").fill("half a sent")

        abort(gid)

        expect(page.locator("#live")).to_contain_text("Snapshot")
        expect(page.locator("#resolve-reason")).to_have_value("half a sent")
        page.keyboard.press("Escape")
        expect(page.locator("h1")).to_contain_text("Aborted")


def test_page_is_stale_while_it_cannot_be_fetched(web, open_tab):
    gid = elsewhere(leave_prepared)
    with open_tab(web, operator()) as page:
        live(page, f"/transactions/{gid}/")
        page.route(page.url, lambda route: route.abort("connectionreset"))
        expect(page.locator("html")).to_have_attribute("data-feed", "stale")

        abort(gid)
        page.unroute(page.url)

        expect(page.locator("h1")).to_contain_text("Aborted")
        live(page)
