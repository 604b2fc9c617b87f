"""The queue pages are complete and accessible in both themes, wide and narrow."""

import pytest
from playwright.sync_api import expect

from coordination.queues.observe.records import QueueRecord
from tests.support.dashboard.browser.looks import examine, examine_dialogs, take
from tests.support.dashboard.browser.pages import MARKS, OpenTab, live
from tests.support.dashboard.browser.queue_scenes import a_long_life, a_past, every_state
from tests.support.dashboard.queues import again, ago, queue_operator
from tests.support.dashboard.users import Web

pytestmark = [*MARKS, pytest.mark.cases(ci=0)]


@pytest.fixture
def emails(transactional_db: None) -> QueueRecord:
    return every_state()


def test_the_list_of_queues(web: Web, open_tab: OpenTab, emails: QueueRecord) -> None:
    again(emails, seen_at=ago(-600))  # the sample stays fresh during a slow page load
    with open_tab(web, queue_operator()) as page:
        live(page, "/queues/")
        expect(page.locator("#rows tr").first).to_contain_text("Disputed")
        expect(page.locator("#rows tr").nth(1)).to_contain_text("Dead letters")
        expect(page.locator("#rows .flow").first).to_have_count(1)
        take(page, "queues")
        page.set_viewport_size({"width": 1200, "height": 900})
        expect(page.locator("#facets a").last).to_be_in_viewport(ratio=1)
        expect(page.locator("#rows .tag").first).to_be_in_viewport(ratio=1)
        for address in ("/", "/queues/?q=state:dead%20-name:x.*", "/queues/database/invoices"):
            live(page, address)
            examine(page, address)
        live(page, "/find?q=e")
        examine(page, "search results")
        page.goto("/queues/?q=sate:idle")
        expect(page.locator("main")).to_contain_text("Did you mean")


def test_one_queue(web: Web, open_tab: OpenTab, emails: QueueRecord) -> None:
    a_past(emails)
    with open_tab(web, queue_operator()) as page:
        live(page, "/queues/redis/emails")
        expect(page.locator("#history .hist")).to_be_visible()
        expect(page.locator("#flight tbody tr")).to_have_count(6)
        expect(page.locator("#sheet")).to_contain_text("Missing")
        take(page, "queue")
        page.locator("#pause-open").click()
        expect(page.locator("#pause")).to_contain_text("1,204 ready and 48 in flight")
        examine(page, "queue, pause")
        for name, said, look in (
            ("rabbitmq/sms", "reports only queue lengths", "statistics"),
            ("redis/ledger.feed", "are nowhere", "disputed"),
        ):
            live(page, f"/queues/{name}")
            expect(page.locator("main")).to_contain_text(said)
            take(page, f"queue-{look}")


@pytest.mark.soak
def test_one_message(web: Web, open_tab: OpenTab, emails: QueueRecord) -> None:
    letter = a_past(emails)
    a_long_life(emails, letter)
    with open_tab(web, queue_operator()) as page:
        live(page, f"/message/redis/{letter}")
        expect(page.locator(".lifeline")).to_contain_text("Redriven")
        take(page, "message")
        examine_dialogs(page, "requeue", "transfer", "discard")
