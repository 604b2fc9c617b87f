"""The overview's problems, and the frame that all pages share."""

import re
from datetime import timedelta

import pytest
from django.utils import timezone
from playwright.sync_api import expect

from coordination.base.observer.records import Verdict
from coordination.health.records import Incident
from dashboard.format.timestamps import now_ms
from tests.support.dashboard import locks, queues
from tests.support.dashboard.browser import cache_scenes, counter_scenes
from tests.support.dashboard.browser.looks import SIZES, take
from tests.support.dashboard.browser.pages import MARKS, live
from tests.support.dashboard.browser.transaction_scenes import verdict
from tests.support.dashboard.freshness import resume_observer, stop_observer
from tests.support.dashboard.history import record_history, record_incident, record_intervention
from tests.support.dashboard.locked_tables import locked
from tests.support.dashboard.transactions import Story, observe
from tests.support.dashboard.users import operator, viewer
from tests.support.dashboard.workers import tell
from tests.support.health import all_processes_running
from tests.support.transactions.ending_counts import a_count, store

pytestmark = [*MARKS, pytest.mark.cases(ci=0)]

LONG_NAME = "x" * 196
# The feedback disappears after two seconds, so polling can miss it on a busy machine.
RECORD_FEEDBACK = """element => new MutationObserver(() => {
  element.dataset.shown ||= element.textContent;
}).observe(element, { childList: true, characterData: true, subtree: true })"""


def expect_health(page, status):
    expect(page.locator("h1")).to_have_attribute("data-health", status)
    expect(page.locator(".rail [data-rail-health]")).to_have_attribute("data-rail-health", status)


def test_problems_come_first_with_their_fixes(web, open_tab):
    counter_scenes.every_state()
    cache_scenes.every_state()
    locks.save(locks.record("a", holders=[locks.held("web-1", 1)]))
    queues.record(LONG_NAME, dead=2, seen_at=queues.ago(-600))
    ended_at = timezone.now() - timedelta(hours=1)
    incident = Incident.objects.create(
        cause="sweeper_missing",
        status="degraded",
        started_at=ended_at - timedelta(minutes=3),
        ended_at=ended_at,
    )
    with all_processes_running(), open_tab(web, operator()) as page:
        page.context.grant_permissions(["clipboard-read", "clipboard-write"])
        live(page, "/")
        tell("prepare", "bank.prepare", ago_s=60)
        expect_health(page, "down")
        problem = page.locator("[data-cause=prepare_worker_missing]")
        # The web process may still report the worker as missing from before the heartbeats were
        # written. That problem has no duration, and its element is about to be removed.
        expect(problem.locator("time")).to_contain_text("began 1 min")
        problem.get_by_role("status").evaluate(RECORD_FEEDBACK)
        problem.get_by_label("Copy the command").click()
        expect(problem.get_by_role("status")).to_have_attribute("data-shown", "Copied")
        assert page.evaluate("navigator.clipboard.readText()").endswith("run --only prepare")
        expect(page.locator(".rail [data-rail=workers]")).to_contain_text("1")
        expect(page.locator("[data-cause=dead_letters] .btn")).to_have_attribute(
            "href", f"/dead-letters/redis/{LONG_NAME}"
        )
        expect(page.locator("#incidents a")).to_have_attribute("href", f"/incidents/{incident.pk}/")
        expect(page.locator("#figures h2")).to_have_text(
            ["Locks", "Counters", "Queues", "Caches", "Workers"]
        )
        take(page, "overview-down")


def test_the_headline_counts_notices_and_the_language_switch_needs_no_other_font(web, open_tab):
    with all_processes_running(), open_tab(web, viewer()) as page:
        live(page, "/")
        expect(page.locator("h1")).to_have_text("No problem is known")
        queues.record("tasks.default", dead=2, seen_at=queues.ago(-600))
        expect(page.locator("h1")).to_have_text("OK, with 1 notice")
        queues.record("emails", dead=1, seen_at=queues.ago(-600))
        expect(page.locator("h1")).to_have_text("OK, with 2 notices")
        expect_health(page, "ok")
        expect(page.locator(".top .languages button")).to_have_text("Simplified Chinese")
        take(page, "overview-notices")


def test_pages_say_how_old_their_data_is_while_the_observer_is_stopped(web, open_tab):
    observe(Story(ago_s=20).committed(), Story(ago_s=20).refused("no funds"))
    verdict(state="HOLDS", checked=1, period_s=3600)
    with all_processes_running(), open_tab(web, viewer()) as page:
        live(page, "/")
        expect_health(page, "ok")
        expect(page.locator("#stale-notice")).to_be_hidden()
        expect(page.locator("h1")).to_have_text("No problem is known")
        stop_observer(ago_s=7200)
        expect(page.locator("#problems")).to_contain_text("The data is 2 h")
        expect(page.locator("#live b")).to_have_text("Delayed")
        expect(page.locator("#stale-notice")).to_be_hidden()
        expect(page.locator("[data-group=workers] dd").last).to_have_text("–")  # noqa: RUF001
        expect(page.locator("#tiles .st")).to_have_text("UNPROVEN")
        expect_health(page, "degraded")
        take(page, "overview-stale")

        page.route_web_socket("**/ws/concord-feed*", lambda socket: socket.close())
        page.goto("/workers/")
        expect(page.locator("#stale-notice")).to_contain_text("The data is 2 h")
        resume_observer()
        expect(page.locator("#live b")).to_have_text("Polling")
        expect(page.locator("#stale-notice")).to_be_hidden()


def test_commits_keep_their_figures_and_latest_error_while_their_query_times_out(web, open_tab):
    store(a_count(error="read-only", count=7, last_ms=now_ms() - 120_000))
    with open_tab(web, viewer()) as page:
        live(page, "/")
        commits = page.locator("[data-work=commits]")
        with locked("concord_commit_count"):
            expect(commits.locator("header .last-read")).to_contain_text("As of")
            expect(commits).to_contain_text(re.compile(r"7 of 7 failed read-only \d min \d+ s ago"))
            take(page, "overview-outdated")
        expect(commits.locator(".last-read")).to_have_count(0)


def test_a_busy_overview_fits_two_screens(web, open_tab):
    locks.save(locks.record("a"))
    observe(*(Story(ago_s=20).refused() for _ in range(5)))
    verdict(state="HOLDS", checked=1, period_s=3600)
    for primitive in ("transactions", "locks", "counters", "queues", "caches"):
        record_history(primitive, committed=1)
        record_incident()
        record_intervention("queue", "mails")
        store(a_count(primitive, error="read-only"))
    with all_processes_running(), open_tab(web, viewer()) as page:
        page.set_viewport_size(SIZES["390"])
        live(page, "/")
        expect_health(page, "ok")
        assert page.evaluate("document.documentElement.scrollHeight") <= 2_000
        page.set_viewport_size(SIZES["1440"])
        expect(page.locator("#charts canvas").first).to_be_visible()
        expect(page.locator("#charts [aria-current]")).to_have_text("Auto")
        expect(page.locator("main")).not_to_contain_text("Aborted")
        # The demo adds its card and two notices.
        assert page.evaluate("document.documentElement.scrollHeight") <= 1_450


def test_the_headline_is_not_ok_without_the_server(web, open_tab):
    with all_processes_running(), open_tab(web, viewer()) as page:
        live(page, "/")
        expect_health(page, "ok")
        web.kill()
        try:
            expect_health(page, "unknown")
            expect(page.locator("#stale-notice")).to_contain_text("has received no updates")
        finally:
            web.start()
        expect_health(page, "ok")


@pytest.mark.cases(ci="all")
@pytest.mark.live_page("verdict")
def test_the_summary_and_the_evidence_of_a_verdict_change_together(web, open_tab):
    verdict(state="HOLDS", checked=7_432, period_s=3600)
    with open_tab(web, viewer()) as page:
        live(page, "/verdicts/atomicity/")
        Verdict.objects.update(checked=7_621)
        expect(page.locator("#sentence .lead")).to_contain_text("All 7,621")
        expect(page.locator("#evidence dd").first).to_have_text("7,621")


def test_the_frame_follows_the_viewers_zone_and_language(web, open_tab):
    with open_tab(web, viewer()) as page:
        session = page.context.new_cdp_session(page)
        session.send("Emulation.setTimezoneOverride", {"timezoneId": "Asia/Kolkata"})
        live(page, "/workers/?kept=1")
        expect(page.locator("[data-zone]")).to_have_text("UTC+5:30")
        page.locator(".top [name=language]").click()
        expect(page.locator("html")).to_have_attribute("lang", "zh-hans")
        assert page.url.endswith("/workers/?kept=1")
        live(page)
        page.evaluate("for (const key of 'gi') document.body.dispatchEvent("
                      "new KeyboardEvent('keydown', { key, bubbles: true }))")  # fmt: skip
        expect(page).to_have_url(re.compile("/incidents/$"))
