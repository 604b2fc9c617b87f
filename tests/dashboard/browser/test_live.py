"""Login, live updates and the transaction pages, in a browser."""

import re

import pytest
from django.contrib.sessions.models import Session
from django.db.models.functions import Now
from playwright.sync_api import expect

from coordination.base.observer.records import Verdict
from tests.support.dashboard.browser.pages import MARKS, OpenTab, live
from tests.support.dashboard.browser.worker_scenes import crew
from tests.support.dashboard.transactions import Story, heuristic, in_doubt, many, observe
from tests.support.dashboard.users import PASSWORD, Web, operator, viewer
from tests.support.dashboard.workers import tell
from tests.support.waiting import until

pytestmark = [*MARKS, pytest.mark.cases(ci=0)]

XSS = (
    "<script>alert(1)</script>",
    '"><img src=x onerror=alert(1)>',
    "</script><svg onload=alert(1)>",
    "'-alert(1)-'",
    "<iframe srcdoc='<script>alert(1)</script>'>",
    "<a href=javascript:alert(1)>x</a>",
)
REASON = "the gateway is gone, ticket 3390"


@pytest.mark.cases(ci="all")
@pytest.mark.live_page("transactions")
def test_a_person_signs_in_and_sees_rows_change_without_reload(web: Web, open_tab: OpenTab) -> None:
    viewer()
    story = Story(ago_s=0.2)
    observe(story, *many(5))
    with open_tab(web) as page:
        page.goto("/transactions/?q=name:bank.*")
        page.fill("#id_username", "vera")
        page.fill("#id_password", "wrong")
        page.click("text=Sign in >> nth=-1")
        expect(page.get_by_role("alert")).to_contain_text("is incorrect")
        page.fill("#id_password", PASSWORD)
        page.press("#id_password", "Enter")
        page.wait_for_url("**/transactions/?q=name**")
        live(page)
        page.evaluate("window.notReloaded = true")
        row = page.locator(f'tr[data-id="{story.gid}"]')
        expect(row.locator("td.ps")).to_have_text(re.compile("Voting|In doubt"))

        observe(story.committed())
        expect(row.locator("td.ps")).to_have_text("Committed")
        expect(row.locator(".phase i.c")).to_have_count(2)
        newcomer = Story(ago_s=0).committed()
        observe(newcomer)
        expect(page.locator(f'tr[data-id="{newcomer.gid}"]')).to_be_visible()
        assert page.evaluate("window.notReloaded")


@pytest.mark.parametrize("address", ["/", "/verdicts/atomicity/"])
def test_a_disconnected_page_does_not_report_the_auditor_as_late(
    web: Web, open_tab: OpenTab, address: str
) -> None:
    period_s = 12
    with open_tab(web, viewer()) as page:
        # A verdict is outdated after two periods. It must still be fresh when a slow page loads.
        Verdict.objects.create(name="atomicity", state="HOLDS", period_s=period_s, checked_at=Now())
        page.route_web_socket("**/ws/concord-feed*", lambda _: None)
        page.route("**/feed.json*", lambda route: route.fulfill(json={"frames": []}))
        page.goto(address)
        page.wait_for_timeout(2 * period_s * 1000)
        expect(page.locator("main")).to_contain_text("This page has received no updates for")
        expect(page.locator("main")).not_to_contain_text("auditor has not reported")


def test_an_ended_session_redirects_to_login_and_back(web: Web, open_tab: OpenTab) -> None:
    with open_tab(web, viewer()) as page:
        live(page, "/locks/?q=order")
        Session.objects.all().delete()
        page.wait_for_url("**/login/?next=/locks/%3Fq%3Dorder")


@pytest.mark.cases(ci="all")
@pytest.mark.live_page("transaction")
def test_the_transaction_page_updates_live(web: Web, open_tab: OpenTab) -> None:
    story = in_doubt(ago_s=20)
    observe(story)
    with open_tab(web, viewer()) as page:
        live(page, "/")
        page.locator(f"#events a:has-text('{story.gid[-6:]}')").first.click()
        page.wait_for_url(f"**/transactions/{story.gid}/")
        live(page)
        expect(page.locator("#pill")).to_have_text("In doubt")
        expect(page.locator("#sentence .lead")).to_contain_text("Waiting for bank.b.deposit")
        expect(page.locator("#log li:not(.gap)")).to_have_count(2)
        expect(page.locator(".dg .now")).to_have_count(1)

        observe(story.voted(2).decided("committed").finished(1, "committed"))
        expect(page.locator("#pill")).to_have_text("Applying")
        expect(page.locator(".dg .decide")).to_have_count(1)
        observe(story.finished(2, "committed").ended("committed"))
        expect(page.locator("#pill")).to_have_text("Committed")
        expect(page.locator("#sentence .lead")).to_contain_text("2 of 2 applied")
        expect(page.locator("#log li:not(.gap)")).to_have_count(7)
        expect(page.locator("#payload .code").first).to_contain_text('"cents": 1250')


@pytest.mark.cases(ci="all")
@pytest.mark.live_page("workers")
def test_the_workers_page_updates_live(web: Web, open_tab: OpenTab) -> None:
    with crew(), open_tab(web, viewer()) as page:
        live(page, "/workers/")
        row = page.locator("#workers tr", has_text="mailer")
        tell("mailer", "mails", ago_s=-600, busy=1)
        expect(row).to_contain_text("1 of 2")
        tell("mailer", "mails", ago_s=600)
        expect(row.locator("td.ps")).to_have_text("Silent")


def test_the_selected_event_is_in_the_url(web: Web, open_tab: OpenTab) -> None:
    story = Story(ago_s=30).committed()
    observe(story)
    with open_tab(web, viewer()) as page:
        page.goto(f"/transactions/{story.gid}/?at=3")
        expect(page.locator("#pill")).to_have_text(re.compile("Voting|In doubt"))
        expect(page.locator(".pos")).to_have_text("event 3 of 7")
        page.keyboard.press("k")
        expect(page.locator("#pill")).to_have_text("Applying")
        assert page.url.endswith("?at=4")
        for _ in range(3):
            page.keyboard.press("k")
        expect(page.locator("#pill")).to_have_text("Committed")
        assert not page.url.endswith("?at=7")


def test_names_are_escaped(web: Web, open_tab: OpenTab) -> None:
    stories = [
        Story((name, "bank_a"), name=name, key=name, args={"note": name}, ago_s=5).refused(name)
        for name in XSS
    ]
    observe(*stories, Story((XSS[1], XSS[2]), name=XSS[0], ago_s=20).voted(1))
    with open_tab(web, operator()) as page:
        for address in ("/", "/transactions/", "/verdicts/atomicity/"):
            page.goto(address)
            live(page)
        for story in stories:
            page.goto(f"/transactions/{story.gid}/")
            live(page)
            expect(page.locator("#log li").first).to_be_visible()
        observe(*(Story((name, name), name=name, ago_s=0).refused(name) for name in XSS))
        page.goto("/transactions/")
        expect(page.locator("#rows tr")).to_have_count(2 * len(XSS) + 1)


@pytest.mark.cases(ci="all")
def test_an_operator_resolves_with_keyboard_and_reason(web: Web, open_tab: OpenTab) -> None:
    story = in_doubt()
    observe(story)
    with open_tab(web, operator()) as page:
        page.goto(f"/transactions/{story.gid}/")
        live(page)
        page.locator("#resolve-open").press("Enter")
        submit = page.locator("#resolve-submit")
        expect(page.locator("#resolve [data-close]:focus")).to_have_text("Cancel")
        expect(submit).to_be_disabled()
        expect(page.locator('#resolve input[value="committed"]')).to_be_disabled()
        page.fill("#resolve-confirm", story.gid[-6:])
        expect(submit).to_be_disabled()
        page.fill("#resolve-reason", REASON)
        expect(submit).to_have_text(f"Abort {story.gid[-6:]}")
        expect(submit).to_be_enabled()
        page.keyboard.press("Escape")
        expect(page.locator("#resolve")).not_to_be_visible()


@pytest.mark.soak
@pytest.mark.timeout(300)
def test_no_page_has_a_broken_link(web: Web, open_tab: OpenTab) -> None:
    observe(*many(4), in_doubt(), heuristic())
    with open_tab(web, operator()) as page:
        seen: set[str] = set()
        todo = ["/"]
        while todo:
            address = todo.pop()
            if address in seen or "events.json" in address or address.startswith("/admin"):
                continue
            seen.add(address)
            answer = page.goto(address)
            assert answer is not None
            assert answer.ok, address
            links = page.eval_on_selector_all(
                "a[href]", "(all) => all.map((a) => a.getAttribute('href'))"
            )
            assert "#" not in links, address
            todo += [link for link in links if link.startswith("/") and link.count("?") == 0]
        assert len(seen) >= 9


@pytest.mark.soak
def test_a_slow_handshake_after_a_long_outage_is_not_dropped(web, open_tab):
    with open_tab(web, viewer()) as page:
        page.clock.install()
        page.add_init_script("""
            window.WebSocket = class extends WebSocket {
                constructor(url) { super(url); window.liveSocket = this; }
            };
        """)
        live(page, "/incidents/")
        page.clock.pause_at(page.evaluate("Date.now()") / 1000 + 60)
        # The server goes silent, and no later handshake is answered.
        page.evaluate("""() => {
            liveSocket.onmessage = null;
            window.sockets = [];
            window.WebSocket = class { constructor() { sockets.push(this); } close() {} send() {} };
        }""")
        until(lambda: page.clock.run_for(1_000) or page.evaluate("sockets.length"), "a new socket")
        page.clock.run_for(14_000)
        assert page.evaluate("sockets.length") == 1
