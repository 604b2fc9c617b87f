"""The transaction's page shows results and retries."""

from concurrent.futures import ThreadPoolExecutor
from decimal import Decimal

import pytest
from django.db import connections
from playwright.sync_api import expect

from coordination import (
    distributed_transaction,
)
from tests.support.dashboard.browser import looks
from tests.support.dashboard.browser.pages import MARKS, live
from tests.support.dashboard.transactions import observe
from tests.support.dashboard.users import viewer
from tests.support.transactions import ledger
from tests.support.transactions.result_steps import (
    Charge,
    echo,
    no_calls,
    unstorable,
)

__all__ = ["no_calls"]

pytestmark = [*MARKS, pytest.mark.cases(ci=0)]


def check_out():
    with ledger.ledgers(), distributed_transaction("checkout", protocol="saga") as tx:
        order = tx.enlist(
            Charge, value={"total": Decimal("19.99"), "password": "hunter2"}, failures=2
        )
        tx.enlist(echo, value=order["id"])
        tx.enlist(unstorable)
    connections.close_all()
    return tx.gid


def test_page_shows_masked_results_and_retries(web, open_tab):
    with ThreadPoolExecutor(1) as thread:  # Playwright's event loop runs in this one
        gid = thread.submit(check_out).result()
    observe()
    with open_tab(web, viewer()) as page:
        live(page, f"/transactions/{gid}/")

        expect(page.locator("#results .code").first).to_contain_text('"total": "19.99"')
        expect(page.locator("#results summary").last).to_contain_text("could not be stored")
        expect(page.locator("#payload")).to_contain_text("<result of step 1>['id']")
        expect(page.locator("#branches td.r").first).to_have_text("3")
        expect(page.locator("#log")).to_contain_text("ConnectionError: bad gateway")
        assert "hunter2" not in page.content()
        looks.take(page, "transaction-results")
