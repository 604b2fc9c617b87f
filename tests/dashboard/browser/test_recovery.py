"""Pages recover by themselves from an outage, and say why a request failed."""

from dataclasses import replace
from urllib.parse import urlsplit

import pytest
from django.contrib.sessions.models import Session
from playwright.sync_api import expect

from config.servers.ports import free_port
from coordination.security.audit.tables import AuditEntry
from dashboard.format.links import queue_url
from tests.support.connections.unreliable_proxy import UnreliableProxy
from tests.support.dashboard import locks, queues
from tests.support.dashboard.browser import looks
from tests.support.dashboard.browser.pages import MARKS, live
from tests.support.dashboard.history import record_history, record_incident
from tests.support.dashboard.locked_tables import locked
from tests.support.dashboard.transactions import observe
from tests.support.dashboard.users import PASSWORD, make_user, session_of, viewer

pytestmark = [*MARKS, pytest.mark.cases(ci=0)]

OPACITY = """canvas => {
    const copy = new OffscreenCanvas(canvas.width, canvas.height).getContext("2d");
    copy.drawImage(canvas, 0, 0);
    const column = copy.getImageData(canvas.width / 2, canvas.height / 4, 1, 20).data;
    return Math.min(...column.filter((_, i) => i % 4 === 3)) / 255;
}"""


@pytest.fixture
def context(browser, settled):
    """Return a browser context whose console is not watched, since requests fail on purpose."""
    with browser.new_context(viewport={"width": 1440, "height": 900}) as context:
        yield context


@pytest.fixture
def demo(web, settled):
    """Return the demo's web process, and the proxy through which it reaches its databases."""
    urls = {key: urlsplit(url) for key, url in web.environment.items() if key.endswith("_URL")}
    port = urls["DATABASE_URL"].port
    with UnreliableProxy(port) as proxy:
        proxied = {
            key: url.geturl().replace(f":{port}/", f":{proxy.port}/")
            for key, url in urls.items()
            if url.scheme.startswith("postgres")
        }
        own_port = free_port()
        environment = web.environment | proxied | {"DEMO_ATOMIC": "1", "PORT": str(own_port)}
        running = replace(web, port=own_port, environment=environment)
        running.start()
        yield running, proxy
        running.stop()


def root():
    return make_user("root", is_staff=True, is_superuser=True)


def sign_in(context, web, user):
    context.add_cookies([{"name": "sessionid", "value": session_of(user), "url": web.origin}])


def open_page(context, web, address):
    page = context.new_page()
    page.goto(web.origin + address)
    return page


def open_without_feed(context, web, address):
    """Open a page that does not learn of an ended session before the operator acts."""
    page = context.new_page()
    page.route_web_socket("**/ws/*", lambda socket: None)
    page.route("**/feed.json*", lambda route: route.fulfill(json={"frames": []}))
    page.goto(web.origin + address)
    return page


def fill_force_dialog(context, web):
    locks.save(locks.record("order", holders=[locks.held("billing", 7, left_s=3_600)]))
    page = open_without_feed(context, web, "/locks/redis/lock/order")
    page.click("#force-open")
    page.fill("#force-confirm", "7")
    page.fill("#force-reason", "The job hangs")
    return page


def test_pages_come_back_after_an_outage_and_no_post_is_repeated(demo, context):
    web, proxy = demo
    sign_in(context, web, root())
    observe()
    action = fill_force_dialog(context, web)
    overview = context.new_page()
    overview.route("**/demo/crash", lambda route: route.fulfill(body="<p data-running>Started"))
    live(overview, web.origin)
    posts = []
    context.on("request", lambda request: request.method == "POST" and posts.append(request.url))

    with proxy.refusing():
        overview.unroute("**/demo/crash")
        action.click("#force-submit")
        expect(action.get_by_role("alert")).to_contain_text("Your action was not run")
        looks.take(action, "outage-action")
        listing = open_page(context, web, "/locks/#main")
        admin = open_page(context, web, "/admin/coordination/lockrecord/")
        for page in (listing, admin):
            expect(page.locator("h1")).to_have_text("The database is unreachable")
        looks.picture(admin, "outage-admin")
        expect(overview.locator("#drill")).to_contain_text("The card keeps trying")
        expect(overview.locator("#panels .last-read")).to_contain_text("As of")
        expect(overview.locator("#panels dl > :not([data-s=unknown])")).to_have_count(0)

    expect(listing.locator("main")).to_contain_text("billing")
    expect(admin.locator("#result_list")).to_contain_text("billing")
    expect(action.locator("#main > .note[role=status]")).to_contain_text("was not run")
    assert action.url == f"{web.origin}/locks/redis/lock/order"
    expect(overview.locator("#drill")).to_have_text("")
    expect(overview.locator("#panels .last-read")).to_have_count(0)
    assert len(posts) == 1
    assert not AuditEntry.objects.exists()


def test_a_list_whose_query_timed_out_comes_back(web, context):
    sign_in(context, web, viewer())
    record_incident()
    with locked("concord_incident"):
        page = open_page(context, web, "/incidents/")
        expect(page.locator("main")).to_contain_text("timed out")
    expect(page.locator("main")).to_contain_text("sweeper")


def test_a_dialog_after_the_session_ended_returns_to_its_object(web, context):
    sign_in(context, web, root())
    page = fill_force_dialog(context, web)
    Session.objects.all().delete()
    page.click("#force-submit")
    page.fill("[name=username]", "root")
    page.fill("[name=password]", PASSWORD)
    page.keyboard.press("Enter")

    expect(page.locator("#main > .note[role=status]")).to_contain_text("Your action was not run")
    assert page.url == f"{web.origin}/locks/redis/lock/order"
    looks.picture(page, "action-not-run")


def test_a_dialog_that_cannot_be_fetched_gives_the_cause(web, context):
    user = queues.queue_operator()
    sign_in(context, web, user)
    queues.record("mails", ready=3)
    page = open_without_feed(context, web, queue_url("redis", "mails"))

    def check_purge(title, explanation):
        page.click("#purge-open")
        expect(page.locator("dialog[open] h2")).to_have_text(title)
        expect(page.locator("dialog[open] p")).to_contain_text(explanation)
        page.keyboard.press("Escape")

    user.user_permissions.set(viewer().user_permissions.all())
    check_purge("Permission denied", "You need the permission coordination.")
    page.route("**/queue-confirmation/**", lambda route: route.fulfill(status=502), times=1)
    check_purge("The request failed", "status 502")
    page.route("**/queue-confirmation/**", lambda route: route.abort(), times=1)
    check_purge("The server did not answer", "Nothing was changed.")
    Session.objects.all().delete()
    check_purge("Your session has ended", "sign in again")
    context.clear_cookies()
    check_purge("The request was refused", "reload it")


def test_twenty_open_incidents_shade_a_chart_like_one(web, open_tab):
    record_history("queues", dead=5)
    for number in range(20):
        record_incident(ago_s=3_000 + number, seconds=None, subject=f"queue-{number}")
    with open_tab(web, viewer()) as page:
        live(page, "/history/?range=1h")
        canvas = page.locator(".hist-chart canvas").first
        page.wait_for_function(f"canvas => ({OPACITY})(canvas) > 0", arg=canvas.element_handle())
        looks.picture(page, "twenty-incidents")
        assert canvas.evaluate(OPACITY) < 0.15
