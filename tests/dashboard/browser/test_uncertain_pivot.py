"""An operator finds and decides an external pivot that has no result."""

import pytest
from playwright.sync_api import expect

from coordination import distributed_transaction
from coordination.transactions.stores.tables import Transaction
from tests.support.dashboard.browser import looks
from tests.support.dashboard.browser.pages import MARKS, live
from tests.support.dashboard.transactions import observe
from tests.support.dashboard.users import operator
from tests.support.transactions import ledger
from tests.support.transactions.block.writes import elsewhere
from tests.support.transactions.external_steps import (
    Capture,
    Crash,
    crash,
    lose_reply,
    new_provider,
    provider,
    recover,
)
from tests.support.transactions.saga_runs import EXPIRED, by_workers, work_off
from tests.support.waiting import until

__all__ = ["new_provider"]

pytestmark = [*MARKS, pytest.mark.usefixtures("ledgers"), pytest.mark.cases(ci=0)]


def lose_payment():
    provider.script = [crash, lose_reply]
    with (
        by_workers(participants="test.external.*"),
        distributed_transaction("checkout", protocol="saga", wait=False, deadline=60) as tx,
    ):
        tx.enlist("test.b.pay", cents=1)
        tx.enlist(Capture, pivot=True)
    with pytest.raises(Crash):
        work_off()
    ledger.execute("default", EXPIRED)
    recover(copies=1)
    return tx.gid


def test_operator_commits_a_pivot_that_may_have_taken_effect(web, open_tab):
    gid = elsewhere(lose_payment)
    observe()
    with open_tab(web, operator()) as page:
        live(page, f"/transactions/{gid}/")
        expect(page.locator("main")).to_contain_text("may have taken effect outside its database")
        looks.take(page, "transaction-uncertain-pivot")

        page.locator("#resolve-open").click()
        expect(page.locator("#resolve")).not_to_contain_text("Safe")
        page.locator('#resolve input[value="committed"]').check()
        page.fill("#resolve-confirm", gid[-6:])
        page.fill("#resolve-reason", "The provider shows the charge")
        looks.take(page, "resolve-uncertain-pivot")
        page.locator("#resolve-submit").click()

        until(lambda: elsewhere(Transaction.objects.filter(outcome="committed").exists))
    assert len(provider.charges) == 2
