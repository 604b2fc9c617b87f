"""The queue pages update live, support operator actions and escape names."""

import itertools
import secrets
from concurrent.futures import ThreadPoolExecutor
from typing import Any
from urllib.parse import unquote

import pytest
from django.db import connections
from playwright.sync_api import expect

from coordination import queue
from coordination.queues.api import Queue
from coordination.queues.bulk.tables import BulkAction, BulkState, QueueSweep
from coordination.queues.observe.records import QueueRecord
from dashboard.format.links import queue_url
from dashboard.format.timestamps import now_ms
from dashboard.limits import BACKING_UP_MS, QUEUE_BUSY_MS, QUEUE_SILENT_MS
from dashboard.queues.rows import QueueDisplayRow
from tests.support.dashboard.browser.pages import MARKS, UNSAFE_NAMES, OpenTab, live
from tests.support.dashboard.queues import (
    again,
    ago,
    flow,
    in_flight,
    letter,
    message,
    queue_operator,
    record,
    sweep,
)
from tests.support.dashboard.transactions import observe
from tests.support.dashboard.users import Web, viewer

pytestmark = [*MARKS, pytest.mark.cases(ci=0)]

REASON = "a loop published them, ticket 4410"
STATES = """async ([rows, now, limits]) => {
    const { stateAt } = await import("/static/concord/js/queue/state.js");
    return rows.map((row) => stateAt(row, now, limits));
}"""
ADDRESSES = """async (keys) => {
    const { queueUrl } = await import("/static/concord/js/ui.js");
    return keys.map(([store, name]) => new URL(queueUrl(store, name), location.href).href);
}"""
BAD = "<img/src=x/onerror=alert(1)>"


def filled(number: int, made: Queue | None = None) -> Queue:
    """Return a real queue with `number` messages, published outside Playwright's event loop."""
    made = made or queue(f"page:{secrets.token_hex(5)}", using="redis")

    def fill() -> None:
        for start in range(0, number, 1_000):
            made.publish_many(range(start, min(number, start + 1_000)))
        connections.close_all()

    with ThreadPoolExecutor(1) as thread:
        thread.submit(fill).result()
    return made


def ready(of: Queue) -> int:
    with ThreadPoolExecutor(1) as thread:
        return thread.submit(of.stats).result().ready


def test_the_list_updates_states_and_counts_live(
    web: Web, open_tab: OpenTab, transactional_db: None
) -> None:
    observe()
    row = record("emails", ready=3, seen_at=ago(-600))
    flow(row, came=12, acked=11)
    with open_tab(web, queue_operator()) as page:
        live(page, "/queues/")
        shown = page.locator('tr[data-id="redis emails"]')
        expect(shown.locator("td.ps")).to_have_text("Flowing")
        expect(shown.locator(".flow")).to_have_count(1)
        again(row, ready=1_204, dead=37, seen_at=ago(-601))
        expect(shown.locator("td.ps .st")).to_have_text("Dead letters")
        expect(shown).to_contain_text("1,204")
        expect(shown.locator("td.deadn")).to_have_text("37")
        expect(page.locator(".rail [data-rail=queues]")).to_contain_text("1")
        expect(page.locator('#facets a[data-key="dead"] .n')).to_have_text("1")


def test_the_state_becomes_unknown_when_the_sample_is_outdated(
    web: Web, open_tab: OpenTab, transactional_db: None
) -> None:
    observe()
    row = record("emails", ready=3, seen_at=ago(-600))
    with open_tab(web, queue_operator()) as page:
        live(page, "/queues/redis/emails")
        expect(page.locator("#pill")).to_have_text("Flowing")
        again(row, seen_at=ago(QUEUE_SILENT_MS / 1000 - 4))
        expect(page.locator("#pill")).to_have_text("Unknown")
        expect(page.locator("#sentence")).to_contain_text("has not been sampled for")


@pytest.mark.cases(ci="all")
@pytest.mark.live_page("queue")
def test_the_queue_page_updates_live(web: Web, open_tab: OpenTab, transactional_db: None) -> None:
    observe()
    row = record("emails", ready=3)
    with open_tab(web, queue_operator()) as page:
        live(page, "/queues/redis/emails")
        expect(page.locator("#dead-redrive-open")).to_be_disabled()
        sent = letter(row, "550 no such user")
        in_flight(row, left_s=600, taken_s=10)
        again(row, dead=1, in_flight=1)
        expect(page.locator("#latest")).to_contain_text("550 no such user")
        expect(page.locator("#flight .lease")).to_have_count(1)
        expect(page.locator("#dead-redrive-open")).to_be_enabled()
        again(row, consuming_paused=True, publishing_paused=True)
        expect(page.locator("#pause-open")).to_be_hidden()
        expect(page.locator("#resume-open")).to_be_visible()
        expect(page.locator("#sentence")).to_contain_text("paused")
        page.locator("#latest a", has_text=sent).click()
        live(page)
        expect(page.locator("h1")).to_contain_text(sent)
        expect(page.locator(".lifeline")).to_contain_text("Dead-lettered")


def test_an_operator_purges_what_was_shown_when_the_dialog_was_opened(
    web: Web, open_tab: OpenTab, transactional_db: None
) -> None:
    observe()
    q = filled(145)
    record(q.name, ready=140)
    with open_tab(web, queue_operator()) as page:
        live(page, queue_url("redis", q.name))
        page.locator("#purge-open").press("Enter")
        submit = page.locator("#bulk-submit")
        expect(page.locator("#bulk [data-close]:focus")).to_have_text("Cancel")
        expect(submit).to_have_text("Purge 145 ready messages")
        filled(5, q)
        page.fill("#bulk-confirm", "150")
        page.fill("#bulk-reason", REASON)
        expect(submit).to_be_disabled()
        page.fill("#bulk-confirm", "145")
        submit.click()
        expect(page.locator("#sweeps")).to_contain_text(REASON)
    assert ready(q) == 5
    assert QueueSweep.objects.get().state == BulkState.DONE


def test_a_bulk_operation_shows_progress_and_can_be_stopped(
    web: Web, open_tab: OpenTab, transactional_db: None
) -> None:
    observe()
    row = record("emails", ready=1_000)
    ordered = sweep(row, BulkAction.MOVE, BulkState.RUNNING, done=200, at_most=1_000, to="slow")
    with open_tab(web, queue_operator()) as page:
        live(page, "/queues/redis/emails")
        bar = page.locator("#sweeping [role=progressbar]")
        expect(bar).to_have_attribute("aria-valuenow", "20")
        QueueSweep.objects.update(done=600, stepped_at=ago(0))
        expect(bar).to_have_attribute("aria-valuenow", "60")
        QueueSweep.objects.update(stepped_at=ago(40))
        expect(page.locator("#sweeping")).to_contain_text("as soon as a sweeper runs")
        page.locator("#sweeping button", has_text="Stop").click()
        expect(page.get_by_role("status").filter(has_text="Stopped: 600 of")).to_be_visible()
    ordered.refresh_from_db()
    assert (ordered.state, ordered.ended_by) == (BulkState.STOPPED, "quinn")


def test_actions_are_disabled_for_a_read_only_user(
    web: Web, open_tab: OpenTab, transactional_db: None
) -> None:
    observe()
    row = record("emails", ready=3, dead=2)
    sweep(row, BulkAction.PURGE, BulkState.RUNNING, done=1, at_most=3)
    with open_tab(web, viewer()) as page:
        live(page, "/queues/redis/emails")
        expect(page.locator("#sweeping [role=progressbar]")).to_be_visible()
        expect(page.locator("#sweeping button")).to_have_count(0)
        for action in ("pause", "dead-redrive", "dead-move", "dead-purge", "move", "purge"):
            expect(page.locator(f"#{action}-open")).to_be_disabled()
            assert "You need the permission" in (
                page.locator(f"#{action}-open").get_attribute("title") or ""
            )


def test_names_and_errors_are_escaped(web: Web, open_tab: OpenTab, transactional_db: None) -> None:
    observe()
    row = record(BAD, ready=3, dead=1, disputed=BAD, options={"max_attempts": BAD})
    sent = letter(row, BAD)
    in_flight(row, left_s=20, node=BAD, taker=BAD)
    message(row, "waiting", error=BAD, group=BAD)
    sweep(row, BulkAction.MOVE, BulkState.STOPPED, done=1, at_most=3, to=BAD, error=BAD, reason=BAD)
    with open_tab(web, queue_operator()) as page:
        live(page, "/queues/")
        page.locator("#rows a").first.click()
        live(page)
        expect(page.locator("#latest")).to_contain_text(BAD)
        expect(page.locator("#sweeping")).to_contain_text(BAD)
        live(page, f"/message/redis/{sent}")
        expect(page.locator(".lifeline")).to_contain_text(BAD)
        live(page, "/")


def some_rows() -> list[QueueDisplayRow]:
    """Return rows with every combination of the values that determine a queue's state."""
    seens = (None, ago(1), ago(QUEUE_SILENT_MS / 1000 + 5))
    olds = (None, 2.0, BACKING_UP_MS / 1000 + 5)
    events = (None, ago(3), ago(QUEUE_BUSY_MS / 1000 + 5))
    mixed = itertools.product(seens, olds, events, (0, 2), (0, 5))
    fields: list[dict[str, Any]] = [
        {"seen_at": seen, "oldest_s": old, "event_at": event, "dead": dead, "ready": ready_}
        for seen, old, event, dead, ready_ in mixed
    ]
    fields += [
        {"publishing_paused": True},
        {"consuming_paused": True, "dead": 3},
        {"in_flight": 1, "event_at": None},
        {"disputed": "off", "seen_at": None},
    ]
    for i, each in enumerate(fields):
        record(f"x-{i:03}", **each)
    record("x.dlq", ready=4)
    return [
        QueueDisplayRow.from_record(row | {"is_failing": is_failing})
        for row in QueueRecord.objects.values()
        for is_failing in (False, True)
    ]


def test_scripts_compute_the_same_states_and_urls_as_the_server(
    web: Web, open_tab: OpenTab, transactional_db: None
) -> None:
    observe()
    rows, at = some_rows(), now_ms()
    limits = {
        "queue_silent_ms": QUEUE_SILENT_MS,
        "queue_busy_ms": QUEUE_BUSY_MS,
        "backing_up_ms": BACKING_UP_MS,
    }
    keys = [["redis", name] for name in UNSAFE_NAMES]
    with open_tab(web, viewer()) as page:
        live(page, "/queues/")
        wires = [row.to_json() for row in rows]
        assert page.evaluate(STATES, [wires, at, limits]) == [row.state_at(at) for row in rows]
        found = page.evaluate(ADDRESSES, keys)
    for name, address in zip(UNSAFE_NAMES, found, strict=True):
        assert unquote(address) == unquote(web.origin + queue_url("redis", name))
