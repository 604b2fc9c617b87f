"""An operator opens and retries a block's commit that has not ended."""

import pytest
from playwright.sync_api import expect

from coordination import conf
from coordination.kernel.transaction_ids import make_gid
from coordination.transactions.core.branch_names import BranchName
from coordination.transactions.deciding import records
from tests.support.dashboard.browser import looks
from tests.support.dashboard.browser.pages import MARKS
from tests.support.dashboard.users import operator
from tests.support.transactions.block.abandoned_commits import BANKS, restored
from tests.support.transactions.block.writes import add, elsewhere
from tests.support.transactions.ledger import execute, prepared

pytestmark = [*MARKS, pytest.mark.usefixtures("ledgers")]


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
