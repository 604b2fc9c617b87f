"""The dashboard in a new project that has its own `dashboard` app, and without a WebSocket."""

import re

import pytest
from django.contrib.sessions.models import Session
from playwright.sync_api import expect

from tests.support.dashboard.browser.pages import MARKS, live
from tests.support.dashboard.project import create_project, serve
from tests.support.dashboard.transactions import Story, in_doubt, observe
from tests.support.dashboard.users import PASSWORD, viewer

pytestmark = [*MARKS, pytest.mark.cases(ci=0)]

PRODUCTION = """
from config.settings import CONTENT_SECURITY_POLICY

DEBUG, ALLOWED_HOSTS, FORCE_SCRIPT_NAME = False, ["127.0.0.1"], "/site"
MIDDLEWARE += ["csp.middleware.CSPMiddleware", "django.contrib.auth.middleware.LoginRequiredMiddleware"]
STORAGES = {"staticfiles": {"BACKEND": "django.contrib.staticfiles.storage.ManifestStaticFilesStorage"}}
LOGIN_URL = "concord_dashboard:login"
"""  # noqa: E501


def assert_styled(page):
    expect(page.locator("body")).to_have_css("font-family", re.compile("Inter"))
    assert page.evaluate("document.fonts.load('1em Inter').then((fonts) => fonts.length)") == 1


def assert_new_row_appears(page):
    story = Story(ago_s=0).committed()
    observe(story)
    expect(page.locator(f'tr[data-id="{story.gid}"] td.ps')).to_have_text("Committed")


def test_uvicorn_serves_styles_and_socket_with_production_settings(tmp_path, open_tab):
    create_project(tmp_path, "dashboard", PRODUCTION)
    viewer()
    with serve(tmp_path, "uvicorn") as web, open_tab(web) as page:
        response = page.goto("/site/ops/concord/transactions/")
        assert "default-src 'none'" in response.headers["content-security-policy"]
        assert_styled(page)
        page.fill("#id_username", "vera")
        page.fill("#id_password", PASSWORD)
        page.press("#id_password", "Enter")
        live(page)
        assert_new_row_appears(page)

        assert "Own page with own tag /site/own/" in page.request.get("/site/own/").text()

    log = web.log.read_text()
    assert "Application shutdown complete" in log
    assert not re.search("WARNING|ERROR|Warning|Traceback|unsupported", log), log


def test_runserver_polls_and_says_so(tmp_path, open_tab):
    create_project(tmp_path, "apps.dashboard")
    with serve(tmp_path, "runserver") as web, open_tab(web, viewer()) as page:
        page.goto("/ops/concord/transactions/")
        assert_styled(page)
        expect(page.locator("#live b")).to_have_text("Polling")
        assert_new_row_appears(page)

        page.goto("/ops/concord/workers/")
        expect(page.locator("#live b")).to_have_text("Polling")
        expect(page.locator("#celery")).to_have_attribute("hidden", "")

        assert "Own page with own tag /own/" in page.request.get("/own/").text()
        log = web.log.read_text()
        assert not re.search("WARNINGS|Not Found|Traceback", log), log
        web.kill()
        expect(page.locator("#live b")).to_contain_text("Stale")


def test_a_page_polls_if_a_proxy_rejects_the_socket(web, open_tab):
    story = in_doubt(ago_s=20)
    observe(story)
    with open_tab(web, viewer()) as page:
        page.route_web_socket("**/ws/concord-feed*", lambda socket: socket.close())
        page.goto(f"/transactions/{story.gid}/")
        expect(page.locator("#live b")).to_have_text("Polling")

        observe(story.voted(2).decided("committed").finished(1, "committed"))
        expect(page.locator("#pill")).to_have_text("Applying")

        # Chromium reports the 401 response on the console, so this tab is not monitored.
        tab = page.context.new_page()
        tab.route_web_socket("**/ws/concord-feed*", lambda socket: socket.close())
        tab.goto("/locks/")
        expect(tab.locator("#live b")).to_have_text("Polling")
        page.close()
        Session.objects.all().delete()
        tab.wait_for_url("**/login/?next=/locks/")
