"""Check that a page fits its viewport and meets WCAG 2.2 AA according to axe-core.

A page is loaded once and then switched between themes and sizes. Rules that axe cannot decide
automatically are not checked. With CONCORD_SCREENSHOTS=1, screenshots are written to
var/screenshots, which Git ignores.
"""

import json
import os
from collections.abc import Iterator
from pathlib import Path

from playwright.sync_api import Page, ViewportSize

HERE = Path(__file__).resolve().parent
AXE = HERE / "vendor/axe-core-4.14.1/axe.min.js"
RULES = ["wcag2a", "wcag2aa", "wcag21a", "wcag21aa", "wcag22aa", "best-practice"]
# The page behind an open dialog is inert, and was checked before the dialog was opened.
# Preloading stylesheets would copy the admin's @import rules into inline styles, against the CSP.
RUN = """async ([part, tags]) => {
    const found = await axe.run(
        document.querySelector("dialog[open]") ?? part,
        { runOnly: { type: "tag", values: tags }, resultTypes: ["violations"], selectors: false,
          preload: { assets: ["media"] } });
    const told = (node) => [node.html, node.failureSummary];
    return found.violations.map(({ id, help, nodes }) => (
        { id, help, nodes: nodes.slice(0, 4).map(told), count: nodes.length }));
}"""
# Without this, a theme change would cascade through the page by one element per frame.
STILL = """() => {
    const still = new CSSStyleSheet();
    still.replaceSync("*, *::before, *::after { transition-property: none !important }");
    document.adoptedStyleSheets = [still];
}"""
DRAWN = "() => new Promise((then) => requestAnimationFrame(() => requestAnimationFrame(then)))"

OUTPUT = HERE.parents[3] / "var" / "screenshots"
SAVE_SCREENSHOTS = os.environ.get("CONCORD_SCREENSHOTS") == "1"
SIZES: dict[str, ViewportSize] = {
    "1440": {"width": 1440, "height": 900},
    "390": {"width": 390, "height": 844},
}
EVERY_LOOK = [(theme, size) for theme in ("light", "dark") for size in SIZES]
# Without screenshots, two combinations that differ in theme and size are enough.
LOOKS = EVERY_LOOK if SAVE_SCREENSHOTS else [("light", "1440"), ("dark", "390")]
#: `--soak` sets this. Otherwise axe runs once for each view, because it is the slowest check.
AXE_IN_EVERY_LOOK = False


def turned(page: Page) -> Iterator[str]:
    """Switch the page to each theme and size in turn, current size first, and yield its name."""
    page.evaluate(STILL)
    now = page.viewport_size
    for theme, size in sorted(LOOKS, key=lambda look: SIZES[look[1]] != now):
        page.emulate_media(color_scheme=theme)
        page.set_viewport_size(SIZES[size])
        page.evaluate(DRAWN)
        yield f"{theme}-{size}"


def take(page: Page, name: str) -> None:
    """Check the page, and save its screenshots if they are enabled."""
    page.mouse.move(0, 0)
    examine(page, name)
    picture(page, name)


def examine(page: Page, name: str) -> None:
    """Fail if the page or its open dialog is inaccessible, or too wide in any theme or size.

    axe checks the first look. Each call ends in another look, so the views of a tab take turns.
    """
    for number, look in enumerate(turned(page)):
        if number == 0 or AXE_IN_EVERY_LOOK:
            assert not (found := broken_rules(page)), f"{name}, {look}:\n" + "\n".join(found)
        _assert_fits(page, f"{name}, {look}")


def check_width(page: Page, name: str) -> None:
    """Fail if the page is too wide in any size, and save its screenshots if they are enabled."""
    for look in turned(page):
        _assert_fits(page, f"{name}, {look}")
    picture(page, name)


def _assert_fits(page: Page, name: str) -> None:
    excess = page.evaluate("document.documentElement.scrollWidth - innerWidth")
    assert excess <= 0, f"{name}: {excess} px too wide"


def picture(page: Page, name: str) -> None:
    """Save the page's screenshots if they are enabled."""
    for look in turned(page) if SAVE_SCREENSHOTS else ():
        # Wait for the socket's first update, so that the screenshot shows a consistent state.
        page.wait_for_timeout(1_200)
        page.screenshot(path=OUTPUT / f"{name}-{look}.png")


def examine_dialogs(page: Page, *ids: str) -> None:
    """Open and check each dialog in turn."""
    for each in ids:
        page.evaluate(f"document.getElementById('{each}').showModal()")
        examine(page, each)
        page.keyboard.press("Escape")


def broken_rules(page: Page, part: str = "html") -> list[str]:
    """Return a description of each accessibility violation in a part of the page."""
    if page.evaluate("!window.axe"):
        page.evaluate(AXE.read_text())
    return [
        f"{found['id']}, {found['count']} times: {found['help']}\n"
        + json.dumps(found["nodes"], indent=1, ensure_ascii=False)
        for found in page.evaluate(RUN, [part, RULES])
    ]
