"""An operator gets from Overview to a stopped beat, and dismisses it."""

from playwright.sync_api import expect

from coordination.beats.repository import read_beats
from coordination.health.api import reset_health
from tests.support.beat_records import SteppedBeat, age_records
from tests.support.dashboard.browser.looks import take
from tests.support.dashboard.browser.pages import MARKS, live
from tests.support.dashboard.users import make_user

pytestmark = MARKS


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
