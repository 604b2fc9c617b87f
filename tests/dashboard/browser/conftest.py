"""One Chromium per module, with tabs that fail the test on any console error."""

from collections.abc import Iterator
from contextlib import contextmanager

import pytest
from django.contrib.auth.models import User
from django.db import connections
from playwright.sync_api import Browser, Page, expect, sync_playwright

from tests.support.dashboard import freshness, users
from tests.support.dashboard.browser import looks
from tests.support.dashboard.browser.pages import OpenTab
from tests.support.dashboard.users import Web, session_of

web, settled = users.web, users.settled
current_observer = freshness.current_observer

ARGUMENTS = [
    "--no-sandbox",
    "--disable-gpu",
    "--disable-background-networking",
    "--disable-component-update",
    "--disable-sync",
    "--no-first-run",
    "--disable-quic",
]
WAIT_MS = 30_000


@pytest.fixture(scope="module")
def browser(chromium: str) -> Iterator[Browser]:
    """Launch Chromium for one module.

    While Playwright runs, this thread counts as being inside an event loop, so Django would reject
    the queries of other tests.
    """
    # Django opens separate connections inside the event loop. Close both kinds.
    connections.close_all()
    with pytest.MonkeyPatch.context() as patch, sync_playwright() as playwright:
        expect.set_options(timeout=WAIT_MS)
        patch.setenv("DJANGO_ALLOW_ASYNC_UNSAFE", "1")
        running = playwright.chromium.launch(executable_path=chromium, args=ARGUMENTS)
        yield running
        running.close()
        connections.close_all()


@pytest.fixture(autouse=True)
def _axe_in_every_look_if_soaking(pytestconfig, monkeypatch) -> None:
    monkeypatch.setattr(looks, "AXE_IN_EVERY_LOOK", pytestconfig.option.soak)


class ConsoleMonitor:
    """Collects a tab's CSP violations, errors, alert dialogs and requests to other origins."""

    def __init__(self, page: Page, web: Web) -> None:
        self.problems: list[str] = []
        self._origin = web.origin
        page.on("console", lambda message: self._console(message.type, message.text))
        page.on("pageerror", lambda error: self.problems.append(f"error: {error.stack or error}"))
        page.on("request", lambda request: self._request(request.url))
        page.on("dialog", self._dialog)

    def _console(self, kind: str, text: str) -> None:
        # Connection errors are expected in the tests that kill the server.
        if (
            kind in {"error", "warning"}
            and "ERR_CONNECTION" not in text
            and "WebSocket" not in text
        ):
            self.problems.append(f"console: {text}")

    def _request(self, url: str) -> None:
        local = (self._origin, self._origin.replace("http", "ws", 1), "data:", "blob:")
        if not url.startswith(local):
            self.problems.append(f"request: {url}")

    def _dialog(self, dialog) -> None:
        self.problems.append(f"dialog: {dialog.message}")
        dialog.dismiss()


@pytest.fixture
def open_tab(browser: Browser) -> OpenTab:
    """Return a function that opens a tab for a user, and fails if the tab reports a problem."""

    @contextmanager
    def open_page(web: Web, user: User | None = None) -> Iterator[Page]:
        context = browser.new_context(
            viewport={"width": 1440, "height": 900},
            base_url=web.origin,
            reduced_motion="reduce",
        )
        if user is not None:
            cookie = {"name": "sessionid", "value": session_of(user), "url": web.origin}
            context.add_cookies([cookie])
        page = context.new_page()
        page.set_default_timeout(WAIT_MS)
        watch = ConsoleMonitor(page, web)
        try:
            yield page
        finally:
            context.close()
        assert not watch.problems, "\n".join(watch.problems)

    return open_page
