"""An operator follows a dead-letter alert, exports the dead letters and purges them."""

import json
import secrets
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import pytest
from django.db import connections
from playwright.sync_api import expect

from coordination.queues.observe.records import QueueRecord
from dashboard.format.links import message_url, queue_url
from tests.support.dashboard.browser.looks import examine, take
from tests.support.dashboard.browser.pages import MARKS, live
from tests.support.dashboard.freshness import stop_observer
from tests.support.dashboard.queues import again, flow, queue_operator, record, with_dead_letters
from tests.support.dashboard.transactions import observe

pytestmark = [*MARKS, pytest.mark.cases(ci=0)]

REASON = "the addresses do not exist, ticket 4410"


def in_thread(call):
    """Run `call` outside Playwright's event loop."""
    with ThreadPoolExecutor(1) as thread:
        result = thread.submit(call).result()
        thread.submit(connections.close_all).result()
    return result


def export_and_purge(page, count):
    """Confirm the open dialog, and return the ids in the file that it offered."""
    with page.expect_download() as download:
        page.locator("#bulk-export").click()
    content = json.loads(Path(download.value.path()).read_bytes())
    page.fill("#bulk-confirm", str(count))
    page.fill("#bulk-reason", REASON)
    page.locator("#bulk-submit").click()
    return [each["id"] for each in content["messages"]]


def test_dead_letters_are_purged_and_live_messages_kept(web, open_tab, transactional_db):
    observe()
    name = secrets.token_hex(100)
    q, ids = in_thread(lambda: with_dead_letters(5, ready=3, name=name))
    with open_tab(web, queue_operator()) as page:
        live(page, f"{queue_url('redis', name)}#dead-letters")
        expect(page.locator("#purge-open")).to_have_text("Purge 3 ready messages…")
        page.locator("#browse").click()
        for id_ in ids[:2]:
            page.get_by_label(f"Select {id_}").check()
        take(page, "dead-letters-selected")
        page.get_by_role("button", name="Purge 2 selected dead letters").click()
        assert export_and_purge(page, 2) == ids[:2]
        expect(page.locator("#outcomes tbody tr")).to_have_count(2)
        expect(page.locator("#letters .deadn")).to_have_text("3")
        take(page, "dead-letters-results")

        live(page, message_url("redis", ids[2]))
        examine(page, "message with a long queue name")
        stop_observer()
        live(page, queue_url("redis", f"{name}.dlq"))
        expect(page.locator("#dead-redrive-open")).to_be_enabled()
        expect(page.locator("#purge-open")).to_have_count(0)
        live(page, queue_url("redis", name))
        page.locator("#dead-letters").get_by_role("button", name="Purge 3 dead letters").click()
        expect(page.locator("#bulk-submit")).to_have_text("Purge 3 dead letters")
        page.evaluate("scrollTo(0, document.body.scrollHeight)")
        expect(page.locator("#bulk-title")).to_be_in_viewport()
        take(page, "dead-letters-purge")
        assert export_and_purge(page, 3) == ids[2:]
        expect(page.get_by_role("status").filter(has_text="Purged 3 dead letters")).to_be_visible()
        expect(page.locator("#letters")).to_have_text("No dead letters.")
        expect(page.locator("#sentence")).to_contain_text("3 ready")
        expect(page.locator("#sentence")).not_to_contain_text("dead letter")
        expect(page.locator("#stats .v").last).to_have_text("–")  # noqa: RUF001
    stats = in_thread(q.stats)
    assert (stats.ready, stats.dead) == (3, 0)


def test_a_new_error_appears_and_only_its_dead_letters_are_purged(web, open_tab, transactional_db):
    observe()
    q, _ = in_thread(lambda: with_dead_letters(2, ready=1, name=f"{secrets.token_hex(5)}//odd"))
    error = "<img/src=x/onerror=alert()>"
    with open_tab(web, queue_operator()) as page:
        live(page, queue_url("redis", q.name))
        in_thread(lambda: q.reject(q.reserve(), error=error))
        again(QueueRecord.objects.get(name=q.name), dead=3)
        page.get_by_role("link", name=error).click()
        page.fill("#filter", "onerror")
        page.keyboard.press("Enter")
        expect(page.locator(".chip")).to_have_count(2)
        page.get_by_role("button", name="Purge 1 dead letter").click()
        take(page, "dead-letters-matching")
        assert len(export_and_purge(page, 1)) == 1
        expect(page.locator("#letters .deadn")).to_have_text("2")
        page.set_viewport_size({"width": 390, "height": 844})
        live(page, "/queues/")
        expect(page.locator("#rows").get_by_text("Dead letters 2", exact=True)).to_be_visible()


def test_a_draining_queue_does_not_blame_its_consumers(web, open_tab, transactional_db):
    observe()
    flow(record("emails", ready=5_000, in_flight=8, oldest_s=600), came=0, acked=200)
    with open_tab(web, queue_operator()) as page:
        live(page, "/queues/redis/emails")
        expect(page.locator("#sentence")).to_contain_text("working off a backlog")
        expect(page).to_have_title("emails · redis · Concord")
