"""The history charts respond to the viewer, and lead from an incident to its transactions."""

import math
import re
import time

import pytest
from django.utils import timezone
from playwright.sync_api import expect

from coordination.connections.django_db import database
from coordination.health.charts.buckets import BucketId, Primitive, roll_up, round_down
from coordination.health.charts.sampler import save_statements
from tests.support.dashboard.browser.looks import take
from tests.support.dashboard.browser.pages import MARKS, live
from tests.support.dashboard.history import record_history, record_incident, record_intervention
from tests.support.dashboard.transactions import Story, observe
from tests.support.dashboard.users import viewer
from tests.support.waiting import until

pytestmark = [*MARKS, pytest.mark.cases(ci=0)]
LONG_NAME = "n" * 200
HAS_LEGEND_COLOUR = """chart => {
    const pixels = (canvas) => new Uint32Array(
        canvas.getContext("2d").getImageData(0, 0, canvas.width, canvas.height).data.buffer);
    const [swatch, copy] = [new OffscreenCanvas(1, 1), new OffscreenCanvas(1000, 200)];
    const pen = swatch.getContext("2d");
    pen.fillStyle = getComputedStyle(chart.querySelector(".hist-key")).borderTopColor;
    pen.fillRect(0, 0, 1, 1);
    copy.getContext("2d").drawImage(chart.querySelector("canvas"), 0, 0);
    return pixels(copy).includes(pixels(swatch)[0]);
}"""
BAND_END = """canvas => {
    const copy = new OffscreenCanvas(canvas.width, canvas.height).getContext("2d");
    copy.drawImage(canvas, 0, 0);
    const abovePlot = copy.getImageData(0, 7 * devicePixelRatio, canvas.width, 1).data;
    return new Uint32Array(abovePlot.buffer).findLastIndex((pixel) => pixel !== 0) / canvas.width;
}"""


def record_an_outage():
    """Record 90 minutes of transactions and queues, with an incident that began an hour ago."""
    now_s, buckets = int(time.time()), {}
    for ago_s in range(10, 5_400, 10):
        start_s, load = round_down(now_s - ago_s), round(120 + 30 * math.sin(ago_s / 170))
        is_down = 3_480 < ago_s <= 3_600
        buckets[BucketId(Primitive.TRANSACTIONS, "", start_s)] = {
            "committed": 0 if is_down else load,
            "aborted": load if is_down else 4,
            "decide_ms": load * (9_000 if is_down else 35),
            "decide_ms_max": 10_000 if is_down else 2 * load,
            "in_doubt": 6 * is_down,
        }
        if not 900 < ago_s < 1_300:
            flow = {"published": 3 * load, "acked": 360, "sampled_s": 10}
            buckets[BucketId(Primitive.QUEUES, "", start_s)] = flow | {"backlog": load, "dead": 0}
    database.run("default", *save_statements(roll_up(buckets, now_s)))
    record_history("queues", dead=5)
    record_intervention("queue", LONG_NAME, ago_s=3_450)
    affected = [["queue", f"redis {LONG_NAME}", LONG_NAME]]
    return record_incident(ago_s=3_600, seconds=120, params={"affected": affected})


def test_an_incident_of_an_hour_ago_is_found_from_the_overview(web, open_tab):
    incident = record_an_outage()
    aborted = Story(ago_s=3_560, name=LONG_NAME).refused()
    observe(aborted, Story(ago_s=3_590).committed(), Story(ago_s=30).committed())
    with open_tab(web, viewer()) as page:
        live(page, "/")
        page.locator(f'main a[href="/incidents/{incident.id}/"]:visible').first.click()
        live(page)
        expect(page.locator("h1")).to_contain_text(str(incident.problem.title))
        chart = page.locator('[data-chart="doubt"]')
        expect(chart.locator("canvas")).to_be_visible()
        expect(chart.get_by_role("img")).to_have_accessible_name("Peak in doubt: between 0 and 6.")
        expect(page.locator("#incident-transactions tbody tr").first).to_contain_text(aborted.gid)
        take(page, "incident")
        page.locator("#incident-transactions header a").click()
        expect(page.locator("#rows tr")).to_have_count(2)


def test_the_band_of_an_open_incident_ends_now(web, open_tab):
    record_history("counters", changes=70)
    # The chart has a margin of half an hour on each side, so now is at five sixths of it.
    incident = record_incident(ago_s=7_200, seconds=None)
    with open_tab(web, viewer()) as page:
        live(page, f"/incidents/{incident.id}/")
        canvas = page.locator(".hist canvas").first
        until(lambda: 0.7 < canvas.evaluate(BAND_END) < 0.9, "the band ends before the chart")
        take(page, "incident-open")


def test_the_charts_appear_after_their_library_failed_to_load(web, open_tab):
    record_an_outage()
    with open_tab(web, viewer()) as page:
        page.route("**/uPlot*.js", lambda route: route.abort("connectionrefused"), times=2)
        live(page, "/history/")
        expect(page.locator('[data-chart="doubt"] canvas')).to_be_visible()


def test_the_charts_say_that_they_load_and_do_not_wait_for_the_feed(web, open_tab):
    record_history("counters", changes=70)
    with open_tab(web, viewer()) as page:
        page.route_web_socket("**/ws/**", lambda _socket: None)
        page.route("**/feed.json*", lambda route: route.fulfill(json={"frames": []}))
        page.route("**/charts.json*", lambda route: route.fulfill(json={"rows": []}), times=1)
        page.goto("/history/")
        expect(page.locator(".hist")).to_contain_text("Loading the history")
        page.get_by_role("link", name="5 min").click()
        expect(page.locator(".hist canvas")).to_be_visible()
        initiators = """performance.getEntriesByType("resource")
            .filter((e) => e.name.includes("charts.json")).map((e) => e.initiatorType)"""
        assert page.evaluate(initiators) == ["link", "fetch"]


def test_the_charts_follow_the_range_the_pointer_and_the_theme(web, open_tab):
    incident = record_an_outage()
    with open_tab(web, viewer()) as page:
        live(page, "/history/?range=2h")
        expect(page.get_by_role("alert")).to_contain_text("“2h” is not a range")
        expect(page.locator("[data-group] h2")).to_have_text(["Transactions", "Queues"])
        page.get_by_role("link", name="24 h").click()
        expect(page).to_have_url(re.compile(r"\?range=24h$"))
        expect(page.locator(".hist-step")).to_have_text("One point per 5 minutes")
        page.go_back()
        expect(page.locator(".hist-step")).to_have_text("One point per 10 seconds")

        page.get_by_role("button", name="Custom").click()
        for label, offset_s in (("From", -1_740), ("To", 1_860)):
            local = "ms => new Date(ms - new Date(ms).getTimezoneOffset() * 6e4).toISOString()"
            at = page.evaluate(local, (incident.started_at.timestamp() + offset_s) * 1000)
            page.get_by_label(label, exact=True).fill(at[:16])
        page.get_by_role("button", name="Show range").click()
        expect(page).to_have_url(re.compile(r"\?from=.*&to="))
        expect(page.locator(".hist")).to_have_attribute("aria-busy", "false")
        chart = page.locator('[data-chart="doubt"]')
        chart.locator(".u-over").hover()
        expect(chart.locator(".hist-tip .value b")).to_have_text("6")
        expect(chart.locator(".hist-tip .marker").first).to_have_text(str(incident.problem.title))

        for theme in ("light", "dark"):
            page.emulate_media(color_scheme=theme)
            until(lambda: chart.evaluate(HAS_LEGEND_COLOUR), f"the line is {theme}")

        url, box = page.url, chart.locator(".u-over").bounding_box()
        page.mouse.move(box["x"] + box["width"] * 0.4, box["y"] + 40)
        page.mouse.down()
        page.mouse.move(box["x"] + box["width"] * 0.6, box["y"] + 40, steps=3)
        page.mouse.up()
        expect(page).not_to_have_url(url)
        page.locator('[data-group="transactions"] summary').click()
        expect(page.locator(".hist-table tbody tr").nth(60)).to_be_attached()
        expect(page.locator(".hist-table tbody tr").nth(90)).not_to_be_attached()
        page.locator("summary", has_text="1 incident").click()
        expect(page.locator(".hist-markers a")).to_have_count(2)
        take(page, "history")


@pytest.mark.cases(ci="all")
@pytest.mark.live_page("history")
def test_the_history_page_updates_live(web, open_tab):
    with open_tab(web, viewer()) as page:
        live(page, "/history/?range=5m")
        expect(page.locator(".hist")).to_contain_text("No history yet")
        record_history("counters", changes=70)
        expect(page.locator(".hist-canvas")).to_have_accessible_name("Changes: between 7 and 7.")
        # The first point may have come with the subscription's snapshot.
        record_history("counters", ago_s=120, changes=90)
        expect(page.locator(".hist-canvas")).to_have_accessible_name("Changes: between 7 and 9.")


@pytest.mark.cases(ci="all")
@pytest.mark.live_page("incident")
def test_an_open_incident_ends_and_its_charts_grow_without_a_reload(web, open_tab):
    record_incident("backlog", subject=f"redis {LONG_NAME}", status="degraded")
    incident = record_incident(ago_s=200, seconds=None)
    with open_tab(web, viewer()) as page:
        page.goto("/incidents/")
        expect(page.locator("#rows tr").first).to_contain_text("Still open")
        take(page, "incidents")
        live(page, f"/incidents/{incident.id}/")
        expect(page.locator(".hist")).to_contain_text("No history yet")
        incident.ended_at = timezone.now()
        incident.save()
        record_history("counters", changes=70)
        expect(page.locator("h1 .st")).to_have_text("Ended")
        expect(page.locator(".hist-canvas")).to_have_accessible_name("Changes: between 7 and 7.")


def test_a_celery_queue_is_chosen_and_stays_chosen(web, open_tab):
    runs = {"runs": 30, "failures": 5, "started": 30, "wait_ms": 6_000, "wait_ms_max": 900}
    record_history("celery", ago_s=600, seconds=580, backlog=47, oldest_ms=4_000, **runs)
    record_history("celery", key=LONG_NAME, ago_s=300, seconds=100, backlog=40, **runs)
    record_history("celery", key="mail", ago_s=300, seconds=280, backlog=7, **runs)
    with open_tab(web, viewer()) as page:
        live(page, "/history/")
        card = page.locator('[data-group="celery"]')
        expect(card.locator("canvas")).to_have_count(3)
        take(page, "history-celery")
        card.get_by_role("link", name="mail").click()
        page.get_by_role("link", name="5 min").click()
        page.reload()

        expect(card.get_by_role("link", name="mail")).to_have_attribute("aria-current", "true")
        card.get_by_text("Values as a table").click()
        expect(card.get_by_role("cell", name="7", exact=True).first).to_be_visible()
        expect(card.get_by_role("cell", name="47", exact=True)).to_have_count(0)
