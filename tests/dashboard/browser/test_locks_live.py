"""The lock pages under load, with expiring leases and with operator actions."""

import threading
import time
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager

import pytest
from django.db import connections
from playwright.sync_api import Page, expect

from coordination import lock
from coordination.locks.observe.records import LockRecord
from dashboard.limits import PAGE_ROWS
from tests.support.dashboard.browser.pages import MARKS, OpenTab, live
from tests.support.dashboard.locks import (
    Teller,
    again,
    held,
    lock_operator,
    queued,
    record,
    save,
)
from tests.support.dashboard.users import Web
from tests.support.deadlines import within
from tests.support.waiting import until

pytestmark = [*MARKS, pytest.mark.cases(ci=0)]

LOCKS = 5_000
A_BATCH = 200
SEEN_WITHIN_S = 2
FRAME_MS_MAX = 1_000
"""Generous, because test machines are busy and a frozen page would be seconds late."""
REASON = "the worker is gone, ticket 3390"

WATCH_FRAMES = """() => {
    window.longest = 0;
    let before = performance.now();
    const look = (now) => {
        window.longest = Math.max(window.longest, now - before);
        before = now;
        requestAnimationFrame(look);
    };
    requestAnimationFrame(look);
}"""

WATCH_FOR = """(text) => {
    window.seenAt = null;
    const look = (now) => {
        const row = document.querySelector("#rows tr:first-child");
        if (row?.innerText.includes(text)) window.seenAt = now;
        else requestAnimationFrame(look);
    };
    requestAnimationFrame(look);
}"""

RECORD_STATES = """() => {
    window.states = [];
    new MutationObserver(() => {
        const state = document.querySelector("#rows td.ps")?.textContent.trim();
        if (state && state !== window.states.at(-1)) window.states.push(state);
    }).observe(document.body, { subtree: true, childList: true, characterData: true });
}"""


def busy_lock(number: int, version: int = 1) -> LockRecord:
    """Return a lock record whose holders and waiters vary with its version."""
    waiters = [queued("next")] * (version % 3 if number % 7 == 0 else 0)
    holders = [held(f"worker-{version % 40}", version + number)] if version % 5 else []
    return record(f"busy:{number:04}", version=version, holders=holders, waiters=waiters)


@contextmanager
def much_going_on(teller: Teller) -> Iterator[list[int]]:
    """Change thousands of locks during the block, and yield the running number of changes."""
    done, over = [0], threading.Event()

    def change() -> None:
        version = 2
        try:
            while not over.is_set():
                for start in range(0, LOCKS, A_BATCH):
                    if over.is_set():
                        return
                    numbers = range(start, start + A_BATCH)
                    teller.tell(*(busy_lock(number, version) for number in numbers))
                    done[0] += A_BATCH
                version += 1
        finally:
            connections.close_all()

    thread = threading.Thread(target=change, name="changes")
    thread.start()
    try:
        yield done
    finally:
        over.set()
        thread.join(timeout=30)


# This test measures latency under its own load, so other tests must not compete for the CPU.
@pytest.mark.alone
def test_five_thousand_locks_change_and_the_page_stays_quick(web: Web, open_tab: OpenTab) -> None:
    teller = Teller()
    save(*(busy_lock(number) for number in range(LOCKS)))
    watched = record("a:watched", disputed="look here", holders=[held("first", 7)])
    teller.tell(watched)
    with open_tab(web, lock_operator()) as page:
        page.goto("/locks/")
        live(page)
        expect(page.locator('#facets a[data-key=""] .n')).to_have_text("1,000+")
        page.evaluate(WATCH_FRAMES)
        with much_going_on(teller) as done:
            for turn in range(5):
                goal = done[0] + 1_000
                until(lambda goal=goal: done[0] >= goal, "a thousand more changes")
                page.evaluate(WATCH_FOR, f"owner-{turn}")
                watched = again(
                    watched, holders=[held(f"owner-{turn}", 8 + turn)], owner=f"owner-{turn}"
                )
                # The background thread also publishes events. A lock in the fake observer
                # serializes them.
                with within(SEEN_WITHIN_S, slack_s=0):
                    teller.tell(watched)
                    page.wait_for_function("() => window.seenAt !== null", timeout=30_000)
                assert page.locator("#rows tr").count() <= PAGE_ROWS
            assert done[0] >= 5_000
        assert page.evaluate("document.getElementsByTagName('*').length") < 3_500
        assert page.evaluate("window.longest") < FRAME_MS_MAX


def moves_on(page: Page, where: str) -> None:
    """Wait until the number in an element counts down."""
    before = float(page.locator(where).inner_text().split()[0])
    page.wait_for_function(
        "([where, before]) => parseFloat(document.querySelector(where).innerText) < before",
        arg=[where, before],
    )


def test_a_lease_counts_down_and_expires_without_an_event(web: Web, open_tab: OpenTab) -> None:
    teller = Teller()
    with open_tab(web, lock_operator()) as page:
        page.goto("/locks/")
        live(page)
        # The page records its states, because polling could miss the five seconds of "expiring".
        page.evaluate(RECORD_STATES)
        teller.tell(record("short", holders=[held("a", 7, ago_s=1, left_s=25)]))
        row = page.locator('tr[data-id="redis lock short"]')
        expect(row).to_be_visible()
        moves_on(page, "#rows .leasec > span")
        expect(row.locator("td.ps")).to_have_text("Lease expired", timeout=60_000)
        assert page.evaluate("window.states")[-2:] == ["Lease expiring", "Lease expired"]
        expect(page.locator('#facets a[data-key="ran_out"] .n')).to_have_text("1")


@pytest.mark.cases(ci="all")
@pytest.mark.live_page("lock")
def test_the_lock_page_updates_live(web: Web, open_tab: OpenTab) -> None:
    teller = Teller()
    made = record("order:7", holders=[held("web-3", 70)])
    teller.tell(made)
    with open_tab(web, lock_operator()) as page:
        page.goto("/locks/redis/lock/order:7")
        live(page)
        expect(page.locator("#holder")).to_contain_text("web-3")
        made = again(made, waiters=[queued("web-1")], waiting=1)
        teller.tell(made, kind="lock.waiting")
        expect(page.locator("#queue")).to_contain_text("web-1")
        made = again(made, holders=[held("web-1", 71)], owner="web-1", waiters=[], waiting=0)
        teller.tell(made)
        expect(page.locator("#grants tbody tr")).to_have_count(1)
        expect(page.locator("#grants tbody tr").first).to_contain_text("71")
        moves_on(page, "#holder .hero b")
        made = again(made, holders=[], holding=0, owner="", until=None)
        teller.tell(made, kind="lock.released")
        expect(page.locator("#pill")).to_have_text("Free")
        expect(page.locator("#force-open")).to_be_disabled()


def test_an_operator_force_releases_a_real_lock(web: Web, open_tab: OpenTab) -> None:
    name = f"page:{time.time_ns()}"
    # Playwright runs an event loop in this thread, where blocking lock calls are not allowed.
    with ThreadPoolExecutor(1) as thread:
        mine = lock(name, ttl=60, renew=False, using="redis")
        found = thread.submit(mine.acquire, wait=0).result()
    assert found is not None
    teller = Teller()
    teller.tell(record(name, holders=[held(found.owner, found.token)]))
    with open_tab(web, lock_operator()) as page:
        page.goto("/locks/")
        live(page)
        page.locator("#rows a", has_text=name).click()
        live(page)
        page.locator("#force-open").press("Enter")
        submit = page.locator("#force-submit")
        expect(page.locator("#force [data-close]:focus")).to_have_text("Cancel")
        expect(submit).to_be_disabled()
        page.fill("#force-confirm", str(found.token)[-6:])
        expect(submit).to_be_disabled()
        page.fill("#force-reason", REASON)
        submit.click()
        expect(page.get_by_role("status").filter(has_text="Force-released")).to_contain_text(
            str(found.token)
        )
    assert lock(name, using="redis").info().holders == ()


def test_the_dialog_shows_the_holder_at_the_time_it_opens(web: Web, open_tab: OpenTab) -> None:
    teller = Teller()
    made = record("order:8", holders=[held("web-3", 1_000_070)])
    teller.tell(made)
    with open_tab(web, lock_operator()) as page:
        page.goto("/locks/redis/lock/order:8")
        live(page)
        teller.tell(again(made, holders=[held("web-4", 1_000_071)], owner="web-4"))
        expect(page.locator("#holder")).to_contain_text("web-4")
        page.locator("#force-open").click()
        expect(page.locator("#force [data-held]")).to_have_text("web-4")
        expect(page.locator("#force [data-confirm]")).to_have_text("000071")
        assert page.locator("#force [name=tokens]").input_value() == "1000071"


def test_leases_show_as_unknown_while_the_server_is_down(web: Web, open_tab: OpenTab) -> None:
    Teller().tell(record("kept", holders=[held("a", 7, left_s=300)]))
    with open_tab(web, lock_operator()) as page:
        page.goto("/locks/")
        live(page)
        web.kill()
        try:
            expect(page.locator("#rows td.ps .st").first).to_have_text("Unknown", timeout=30_000)
            expect(page.locator("#rows .leasec")).to_have_text("unknown")
        finally:
            web.start()
        live(page)
        expect(page.locator("#rows td.ps").first).to_have_text("Held")


def test_names_are_escaped(web: Web, open_tab: OpenTab) -> None:
    bad = "<img/src=x/onerror=alert(1)>"
    teller = Teller()
    made = record(
        bad, holders=[held(bad, 7, context=bad, metadata={bad: bad})], waiters=[queued(bad)]
    )
    teller.tell(
        made,
        record(
            "other",
            holders=[held("x", 8, context=f"thread:{bad}")],
            waiters=[queued(bad, context=bad)],
        ),
    )
    with open_tab(web, lock_operator()) as page:
        page.goto("/locks/")
        live(page)
        page.locator("#rows a").first.click()
        live(page)
        expect(page.locator("#holder")).to_contain_text(bad)
        page.goto("/waits/")
        live(page)
        expect(page.locator("#edges")).to_contain_text(bad)
        page.goto("/")
        live(page)
