"""The cache pages update live, and their scripts compute the same states as the server."""

import itertools
import secrets

import pytest
from playwright.sync_api import expect

from coordination.membership.api import Membership
from dashboard import limits
from dashboard.caches import queries
from dashboard.format.timestamps import now_ms
from dashboard.overview.figures import read_figures
from tests.support.dashboard.browser.pages import MARKS, OpenTab, live
from tests.support.dashboard.caches import ago, cache_operator, figures, process, record
from tests.support.dashboard.transactions import observe
from tests.support.dashboard.users import Web, viewer

pytestmark = [*MARKS, pytest.mark.cases(ci=0)]

BAD = "<img/src=x/onerror=alert(1)>"
STATES = """async ([rows, now, limits]) => {
    const { stateAt } = await import("/static/concord/js/cache/state.js");
    return rows.map((row) => stateAt(row, now, limits));
}"""


@pytest.mark.cases(ci="all")
@pytest.mark.live_page("caches", "cache")
def test_cache_pages_update_when_their_records_change(
    web: Web, open_tab: OpenTab, transactional_db: None
) -> None:
    observe()
    row = record("rates", seen_at=ago(-600), heard_at=ago(-600))
    figures(row)
    with open_tab(web, cache_operator()) as page:
        live(page, "/caches/")
        shown = page.locator('tr[data-id="rates"]')
        expect(shown).to_contain_text("Within bound")
        row.disputed, row.above = "web-1 read an old one", 1
        row.save()
        expect(shown).to_contain_text("Bound exceeded")
        expect(page.locator(".rail [data-rail=caches]")).to_contain_text("1")
        shown.locator("a").click()
        live(page)
        expect(page.locator("#sentence")).to_contain_text("web-1 read an old one")
        row.processes = dict([process("web-9:1", copies=7)])
        row.save()
        expect(page.locator("#processes tbody tr")).to_have_count(1)
        expect(page.locator("#processes")).to_contain_text("web-9:1")


def test_cache_whose_redis_is_silent_shows_no_read_rate(
    web: Web, open_tab: OpenTab, transactional_db: None
) -> None:
    observe()
    row = record("rates", seen_at=ago(600))
    with open_tab(web, viewer()) as page:
        live(page, "/caches/rates/")
        reads = page.locator("#stats .v").nth(1)
        expect(page.locator("#sentence")).to_contain_text("has not responded")
        expect(reads).to_have_text("–")  # noqa: RUF001 - a dash
        row.seen_at = row.heard_at = ago(-600)
        row.save()
        expect(reads).to_have_text("0/s")


def test_cache_whose_redis_is_silent_shows_no_count_of_its_journal(web, open_tab, transactional_db):
    observe()
    places = {
        "acknowledged": 9,
        "database": 2,
        "journal": 7,
        "dead": 0,
        "missing": 0,
        "oldest_s": 1,
    }
    row = record("visits", policy="write-back", seen_at=ago(600), journal=places)
    (overview,) = (group for group in read_figures(now_ms()) if group.page == "caches")
    assert overview.figures[-1].value is None
    with open_tab(web, viewer()) as page:
        live(page, "/caches/visits/")
        expect(page.locator("#journal")).to_have_text("The journal cannot be counted right now.")
        live(page, "/caches/")
        counts = [page.locator("#stats .v").nth(3), page.locator("#rows td:last-child")]
        for count in counts:
            expect(count).to_have_text("\N{EN DASH}")
        row.seen_at = row.heard_at = ago(-600)
        row.save()
        for count in counts:
            expect(count).to_have_text("7")


@pytest.mark.cases(ci="all")
@pytest.mark.live_page("ring")
def test_the_ring_page_updates_when_members_change(
    web: Web, open_tab: OpenTab, transactional_db: None
) -> None:
    name = f"ring-{secrets.token_hex(4)}"
    first, second = Membership(name), Membership(name)
    first.join("web-1")
    with open_tab(web, viewer()) as page:
        live(page, f"/ring/?name={name}&join=web-2")
        expect(page.locator("#members tbody tr")).to_have_count(1)
        page.fill("[name=join]", "web-3")
        page.fill("[name=key]", "eur")
        second.join("web-2")
        expect(page.locator("#members tbody tr")).to_have_count(2)
        expect(page.locator("#ring-now")).to_contain_text("2 members share")
        expect(page.locator("#moves")).to_contain_text("If web-2 joined")
        expect(page.locator("#moves tbody tr")).to_have_count(1)
        expect(page.locator("[name=join]")).to_have_value("web-3")
        expect(page.locator("[name=key]")).to_have_value("eur")
        page.select_option("[name=leave]", "web-2")
        page.locator("h1").click()
        first.leave()
        expect(page.locator("[name=leave] option")).to_have_count(1)
        expect(page.locator("[name=leave]")).to_have_value("web-2")
        second.leave()
        expect(page.locator("#ring-now")).to_contain_text("The ring has no members.")
        expect(page.locator("#leave")).to_be_hidden()


def test_names_are_escaped(web: Web, open_tab: OpenTab, transactional_db: None) -> None:
    observe()
    figures(record(BAD, disputed=BAD, processes=dict([process(BAD)])))
    with open_tab(web, viewer()) as page:
        live(page, "/caches/")
        page.locator("#rows a").first.click()
        live(page)
        expect(page.locator("#processes")).to_contain_text(BAD)
        live(page, "/")


def test_scripts_decide_states_as_the_server_does(
    web: Web, open_tab: OpenTab, transactional_db: None
) -> None:
    observe()
    at = now_ms()
    moments = (None, ago(3), ago(55), ago(200))
    for i, (seen, heard, gap) in enumerate(itertools.product(moments, moments, moments)):
        row = record(f"x-{i:02}", seen_at=seen, heard_at=heard, gap_at=gap)
        figures(row, stale_us=100 + 180_000 * (i % 2), buckets=4)
    record("y", disputed="late", seen_at=None)
    rows = queries.all_caches(at)
    names = ("cache_silent_ms", "cache_idle_ms", "near_bound", "recent_buckets")
    given = {name: getattr(limits, name.upper()) for name in names}
    states = [row.state_at(at) for row in rows]
    assert len(set(states)) == 6
    with open_tab(web, viewer()) as page:
        live(page, "/caches/")
        # Timestamps are rounded to four seconds. No test value is that close to a threshold.
        found = page.evaluate(STATES, [[row.to_json() for row in rows], at, given])
    assert found == states
