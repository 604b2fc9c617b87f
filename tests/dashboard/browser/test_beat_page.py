"""An operator gets from Overview to a stopped or failing beat, and dismisses its alarm."""

import pytest
from playwright.sync_api import expect

from coordination.health.api import reset_health
from coordination.workers.beat_reports.repository import read_beats
from tests.support.beat_records import SteppedBeat, age_records
from tests.support.celery_rows import store_messages
from tests.support.dashboard.browser.looks import take
from tests.support.dashboard.browser.pages import MARKS, live
from tests.support.dashboard.users import make_user

pytestmark = [*MARKS, pytest.mark.cases(ci=0)]


def test_dismiss_a_stopped_beat(web, open_tab):
    SteppedBeat("send_reminders", "clean_up_expired_sessions").step()
    age_records(86_400)
    running = SteppedBeat("invoices")
    reset_health()
    with open_tab(web, make_user("ada", is_superuser=True)) as page:
        live(page, "/")
        running.step()
        page.locator("[data-cause=celery_beat_stopped] a.btn").click()
        expect(page.locator(".beat .st")).to_have_text(["Stopped", "Running"])
        take(page, "en/beats")
        page.locator(".beat button").click()
        page.locator("dialog[open] [name=reason]").fill("we have moved to cron")
        take(page, "en/beat-dismiss")
        page.locator("dialog[open] [type=submit]").click()
        expect(page.locator(".beat")).to_have_count(1)
    assert [list(beat.schedule.entries) for beat in read_beats()] == [["invoices"]]


def test_dismiss_the_failures_of_a_running_beat(web, open_tab):
    beat = SteppedBeat("send_reminders", "invoices").step().send("send_reminders", fails=True)
    age_records(3600)
    store_messages("discarded", 3, reason="purged")
    store_messages("discarded", reason="queue_limit")
    beat.step()
    reset_health()
    with open_tab(web, make_user("ada", is_superuser=True)) as page:
        live(page, "/")
        expect(page.locator("[data-cause=celery_tasks_discarded]")).to_contain_text("3 tasks")
        take(page, "en/beat-failing-overview")
        page.locator("[data-cause=celery_beat_failing] a.btn").click()
        expect(page.locator(".beat .st")).to_have_text("Failing")
        expect(page.locator("[data-failing]")).to_contain_text("send_reminders TypeError")
        take(page, "en/beat-failing")
        page.locator(".beat button").click()
        page.locator("dialog[open] [name=reason]").fill("the entry has its argument now")
        page.locator("dialog[open] [type=submit]").click()
        expect(page.locator("[data-failing]")).to_have_count(0)
    assert [each.failures for each in read_beats()] == [{}]
