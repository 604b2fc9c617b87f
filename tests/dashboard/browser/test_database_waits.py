"""The Wait-for page follows the sessions that keep the project's statements waiting."""

import pytest
from playwright.sync_api import expect

from coordination.health import thresholds
from coordination.health.probes.database_inspection import PostgreSQLInspection
from tests.support.dashboard.browser import looks
from tests.support.dashboard.browser.pages import MARKS, live
from tests.support.dashboard.users import viewer
from tests.support.hanging import hanging, session

pytestmark = MARKS

UPDATE = "UPDATE ledger SET amount = 0"


@pytest.mark.cases(ci="all")
@pytest.mark.live_page("waits")
def test_a_blocking_session_appears_and_goes(ledgers, web, open_tab, monkeypatch):
    monkeypatch.setattr(thresholds, "BLOCKED_MS", 1_000)
    monkeypatch.setattr(PostgreSQLInspection, "every_s", 0)
    with open_tab(web, viewer()) as page:
        live(page, "/waits/")
        with session("default", application_name="psql") as psql:
            psql.execute(UPDATE)
            with hanging("default", UPDATE):
                card = page.locator("#sessions li[data-s=wait]")
                expect(card).to_contain_text(f"pg_terminate_backend({psql.info.backend_pid})")
                expect(card).to_contain_text("ledger")
                expect(page.locator("#sentence")).to_contain_text("Statements are waiting")
                looks.take(page, "waits-sessions")
        expect(page.locator("#sessions li")).to_have_count(0)
