"""The transaction, lock and counter pages say only what their data shows, and fit any name."""

import re
import secrets
from concurrent.futures import ThreadPoolExecutor
from datetime import timedelta

import pytest
from playwright.sync_api import expect

from coordination import lock
from dashboard.format.links import counter_url, lock_url
from tests.support.dashboard import counters
from tests.support.dashboard.browser.looks import picture, take, turned
from tests.support.dashboard.browser.pages import MARKS, live
from tests.support.dashboard.freshness import resume_observer, stop_observer
from tests.support.dashboard.locks import Teller, grant, held, now, queued, record
from tests.support.dashboard.transactions import Story, observe
from tests.support.dashboard.users import make_user, viewer

pytestmark = [*MARKS, pytest.mark.cases(ci=0)]

LONG = "x" * 199
REASON = "the import hangs, ticket 3390"
CUT_OFF = """() => [...document.querySelectorAll(".acts .btn, .t :is(th, td), dialog[open] .btn")]
    .filter((each) => each.getBoundingClientRect().right > innerWidth)
    .map((each) => each.outerHTML)"""


def root():
    return make_user("root", is_superuser=True)


def test_a_branch_that_never_responded_or_never_ran(web, open_tab):
    silent = Story(ago_s=840).voted(1)
    for _ in range(2):
        silent.sent(2, "prepare", after_ms=2_000)
    skipped = Story().voted(1, "no", reason="closed")
    skipped.voted(2, "no", reason="not run, because bank.a.withdraw had voted no: closed")
    observe(silent, skipped.decided("aborted").ended("aborted"))
    with open_tab(web, viewer()) as page:
        live(page, f"/transactions/{silent.gid}/")
        branch = page.locator("#branches tbody tr").last
        expect(branch.locator("td.ps")).to_have_text("No response")
        expect(branch.locator("td").last).to_have_text("3")
        expect(page.locator("#log li").last).to_contain_text("resent prepare, attempt 3")
        expect(page.locator("#timeline .scroll .msg.fly")).to_have_count(3)
        expect(page.locator("#sentence")).to_contain_text(re.compile(r"Stuck for 1\d min"))
        expect(page.locator("main")).not_to_contain_text("undefined")
        picture(page, "transaction-silent")

        live(page, f"/transactions/{skipped.gid}/")
        expect(page.locator("#branches td.ps")).to_have_text(["Rolled back", "Skipped"])
        expect(page.locator("#timeline title", has_text="VOTED NO")).to_have_count(1)
        expect(page.locator("#timeline title", has_text="SKIPPED")).to_have_count(1)
        expect(page.locator("#facts")).to_contain_text("Duration")
        picture(page, "transaction-skipped")


def test_repeated_retries_are_one_row(web, open_tab):
    story = Story(ago_s=200).voted(1)
    for attempt in range(1, 41):
        story.delayed(2, "prepare", f"Timeout {attempt}", attempt=attempt, after_ms=50)
        story.sent(2, "prepare", after_ms=4_000)
    story.decided("aborted", reason="resolved by otto: no charge was made", after_ms=900)
    observe(story.finished(1, "aborted").finished(2, "aborted").ended("aborted"))
    with open_tab(web, viewer()) as page:
        live(page, f"/transactions/{story.gid}/")
        expect(page.locator("#log li")).to_have_count(7)
        expect(page.locator("#log li:has(.repeats)")).to_contain_text("Timeout 40 40 times")
        expect(page.locator("#timeline .scroll .msg.lost")).to_have_count(2)
        expect(page.locator("#sentence .lead")).to_have_text("Aborted by otto: no charge was made.")
        expect(page.locator("#branches td").last).to_have_text("41")
        picture(page, "transaction-retries")

        live(page, f"/transactions/{story.gid}/?at=30")
        expect(page.locator("#log li.at")).to_contain_text("40 times")


def test_stale_pages_derive_nothing_from_the_clock(web, open_tab):
    Teller().tell(record("a", holders=[held("web", 7, ago_s=700, left_s=-200)]))
    counters.record("c", 5, rates=counters.waves(50), ago_s=602)
    stop_observer(ago_s=600)
    with open_tab(web, viewer()) as page:
        live(page, "/counters/")
        expect(page.locator("#rows td.sparkc + td")).to_have_text("–")  # noqa: RUF001 - a dash
        live(page, "/locks/")
        expect(page.locator("#rows td.ps")).to_have_text("Held")
        expect(page.locator("#rows .leasec")).to_have_text("unknown")
        expect(page.locator('#facets a[data-key="held"] .n')).to_have_text("1")
        live(page, "/locks/redis/lock/a")
        expect(page.locator("#sentence")).to_contain_text("This was the state at")
        expect(page.locator("#grants td.ps")).to_have_text("Held")
        picture(page, "lock-stale")
        resume_observer()
        expect(page.locator("#pill")).to_have_text("Lease expired")


def test_short_grants_are_readable_and_never_negative(web, open_tab):
    teller, idle = Teller(), record("idle")
    teller.tell(idle, record("early", holders=[held("web", 7, ago_s=-300, left_s=330)]))
    start = now() - timedelta(hours=2)
    for i in range(8):
        granted = start + timedelta(milliseconds=60 * i)
        ended = {"ended_at": granted + timedelta(milliseconds=40), "ended": "released"}
        grant(idle, 1000 + i, f"web-{i % 3}", ago_s=0, granted_at=granted, **ended)
    with open_tab(web, viewer()) as page:
        live(page, "/locks/redis/lock/early")
        expect(page.locator("#grants td.pb")).to_have_text("0 ms")
        live(page, "/locks/redis/lock/idle")
        bars = page.locator("#lanes .scroll .bar")
        expect(bars).to_have_count(8)
        assert min(bars.evaluate_all("all => all.map((bar) => bar.width.baseVal.value)")) > 30
        picture(page, "lock-short-grants")


def test_release_is_requested_for_the_selected_locks_and_then_forced(web, open_tab):
    name = f"bulk:{secrets.token_hex(4)}"
    # Playwright runs an event loop in this thread, where blocking lock calls are not allowed.
    with ThreadPoolExecutor(1) as thread:
        mine = thread.submit(lock(name, ttl=300, renew=False, using="redis").acquire).result()
    teller = Teller()
    teller.tell(record(name, holders=[held("importer", mine.token, left_s=300)]), record("free"))
    with open_tab(web, root()) as page:
        live(page, "/locks/")
        page.get_by_label("Select all rows on this page").check()
        page.locator("#ask-open").click()
        expect(page.locator("#selected-locks li")).to_contain_text(["importer", "not held"])
        page.fill("#ask-reason", REASON)
        take(page, "locks-ask-selected")
        page.get_by_role("button", name="Request release of 1 lock").click()
        expect(page.locator("#sentence")).to_have_text("1 done, 1 skipped, 0 failed.")
        take(page, "bulk-results")

        live(page, f"/locks/redis/lock/{name}")
        page.locator("#force-open").click()
        page.fill("#force-confirm", str(mine.token)[-6:])
        page.fill("#force-reason", REASON)
        page.locator("#force-submit").click()
        expect(page.locator("#sentence")).to_contain_text("The lock was force-released.")
        expect(page.locator("#grants td.ps")).to_have_text("Force-released")
        picture(page, "lock-updating")
        teller.tell(record(name, version=2, last_end="forced"), kind="lock.forced")
        expect(page.locator("#pill")).to_have_text("Free")


def assert_fits(page, name, url, dialog=""):
    """Fail if the page or its dialog is too wide, or hides a button or a column."""
    live(page, url)
    for shown in filter(None, (name, dialog)):
        if shown == dialog:
            page.locator(f"#{dialog}-open").click()
        for look in turned(page):
            assert page.evaluate("document.documentElement.scrollWidth <= innerWidth"), (
                shown,
                look,
            )
            assert page.evaluate(CUT_OFF) == [], (shown, look)
        picture(page, f"long-{shown}")


def test_long_names_fit_the_transaction_pages(web, open_tab):
    story = Story((f"{LONG}1", LONG), (f"{LONG}2", "bank_b"), name=LONG, key=LONG).voted(1)
    observe(story.delayed(2, "prepare", LONG, attempt=1, after_ms=5))
    with open_tab(web, root()) as page:
        assert_fits(page, "transaction", f"/transactions/{story.gid}/", "resolve")
        assert_fits(page, "transactions", "/transactions/")
        page.set_viewport_size({"width": 390, "height": 844})
        expect(page.locator("#rows td.pm a")).to_be_visible()


def test_long_names_fit_the_lock_pages(web, open_tab):
    names = [f"{LONG}0", f"{LONG}1"]
    holders = [held(name, 10**15, left_s=300, metadata={LONG: LONG}) for name in names]
    Teller().tell(
        record(names[0], holders=holders[:1], waiters=[queued(names[1])]),
        record(names[1], holders=holders[1:], waiters=[queued(names[0])]),
    )
    with open_tab(web, root()) as page:
        assert_fits(page, "locks", "/locks/")
        assert_fits(page, "lock", lock_url("redis", "lock", names[0]), "force")
        assert_fits(page, "waits", "/waits/")


def test_long_names_fit_the_counter_pages(web, open_tab):
    counters.record(LONG, 5)
    with open_tab(web, root()) as page:
        assert_fits(page, "counters", "/counters/")
        assert_fits(page, "counter", counter_url("redis", LONG), "reset")
