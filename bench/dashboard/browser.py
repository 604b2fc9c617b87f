"""Opens Chromium with a user's session."""

from __future__ import annotations

import shutil
from collections.abc import Iterator
from contextlib import contextmanager
from typing import TYPE_CHECKING

from bench.harness.chunks import CaseFailed
from bench.harness.failures import NOT_AVAILABLE

if TYPE_CHECKING:
    from playwright.sync_api import Page

_ARGUMENTS = ("--no-sandbox", "--disable-gpu", "--disable-background-networking")


@contextmanager
def logged_in_page(origin: str, session: str) -> Iterator[Page]:
    """Yield an empty page. Raises CaseFailed if Chromium is missing or reports an error."""
    executable = shutil.which("chromium-headless-shell") or shutil.which("chromium")
    if executable is None:
        raise CaseFailed(f"the package chromium {NOT_AVAILABLE}")
    try:
        from playwright.sync_api import Error, sync_playwright
    except ImportError:
        raise CaseFailed(f"Playwright, which `make setup` installs, {NOT_AVAILABLE}") from None
    try:
        with sync_playwright() as playwright:
            browser = playwright.chromium.launch(executable_path=executable, args=_ARGUMENTS)
            page = browser.new_page(viewport={"width": 1440, "height": 900})
            page.context.add_cookies([{"name": "sessionid", "value": session, "url": origin}])
            yield page
    except Error as error:
        raise CaseFailed(error.message.splitlines()[0]) from error


def open_live(page: Page, url: str) -> None:
    """Open a dashboard page, and wait until its socket delivers current data."""
    page.goto(url)
    page.wait_for_selector("html[data-feed=live] [data-transport=socket]", state="attached")
