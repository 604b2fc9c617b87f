"""The lab page in a browser: its labels, its controls and fault injection."""

import json
import re

import pytest
from playwright.sync_api import Page, Route, expect

from dashboard.lab.scenarios import SCENARIOS
from tests.support.dashboard.browser import looks
from tests.support.dashboard.browser.pages import MARKS, OpenTab
from tests.support.dashboard.users import Web, viewer

pytestmark = [*MARKS, pytest.mark.cases(ci=0)]

# Waits until the drawings have been laid out for the current width and the loaded fonts.
FITTED = """async () => {
    await document.fonts.ready;
    const edge = document.getElementById("pictures").getBoundingClientRect().right;
    const drawings = [...document.querySelectorAll(".lab-timeline svg")];
    const fits = (svg) => Math.abs(svg.getBoundingClientRect().right - edge) <= 2;
    const frame = () => new Promise(requestAnimationFrame);
    for (let tries = 0; tries < 3000 && !drawings.every(fits); tries += 1) await frame();
    await frame();
    await frame();
    return drawings.length === 2 && drawings.every(fits);
}"""
COLLISIONS = """() => [...document.querySelectorAll(".lab-timeline svg")].flatMap((svg) => {
    const frame = svg.getBoundingClientRect();
    const box = (element) => Object.assign(element.getBoundingClientRect(), {
        name: element.textContent || element.getAttribute("class") });
    const labels = [...svg.querySelectorAll("text, use, path.x")].map(box);
    const shapes = [...svg.querySelectorAll(".bar, .msg, .parted")].map(box);
    const outside = (a) => a.left < frame.left || a.right > frame.right + 0.5
        || a.top < frame.top || a.bottom > frame.bottom + 0.5;
    const overlap = (a, b) => a.left < b.right - 0.5 && b.left < a.right - 0.5
        && a.top < b.bottom - 0.5 && b.top < a.bottom - 0.5 && `${a.name}${b.name}` !== "xx";
    const clipped = [...svg.parentNode.querySelectorAll(".lab-lanes > div")]
        .filter((name) => name.scrollHeight > name.clientHeight
            || name.scrollWidth > name.clientWidth);
    return [
        ...[...labels, ...shapes].filter(outside).map((a) => `${a.name} is outside`),
        ...labels.flatMap((a, i) => labels.slice(0, i).filter((b) => overlap(a, b))
            .map((b) => `${a.name} overlaps ${b.name}`)),
        ...clipped.map((name) => `${name.textContent} is clipped`),
    ];
})"""
TICKS = """() => [...document.querySelectorAll(".lab-timeline svg")].map((svg) =>
    [...svg.querySelectorAll(".tick")].map((at) => [+at.getAttribute("x"), at.textContent]))"""


def show(page: Page, address: str) -> None:
    page.goto(address)
    expect(page.locator(".lab-timeline svg")).to_have_count(2)


def check_labels(page: Page, name: str) -> None:
    for size in looks.SIZES.values():
        page.set_viewport_size(size)
        assert page.evaluate(FITTED), name
        assert page.evaluate(COLLISIONS) == [], f"{name} at {size}"
        first, second = page.evaluate(TICKS)
        assert first == second
        ticks = [text.split() for _, text in sorted(first)]
        times = [float(number) * {"ms": 1, "s": 1000}[unit] for number, unit in ticks]
        assert len(times) >= 3
        assert times == sorted(set(times)), name


def with_wide_labels(route: Route) -> None:
    """Serve the page with much wider labels. The W keeps them wide without a Chinese font."""
    response = route.fetch()
    start, data, end = re.split(
        r'(?<=id="page-data" type="application/json">)(.*?)(?=</script>)', response.text()
    )
    parsed = json.loads(data)
    for side in parsed["sides"]:
        for arrow in side["arrows"]:
            arrow["label"] = "协W" * len(arrow["label"])
        for bar in side["bars"]:
            bar["labels"] = ["调W" * len(label) for label in bar["labels"]]
    route.fulfill(response=response, body=start + json.dumps(parsed) + end)


@pytest.mark.soak
@pytest.mark.timeout(300)
def test_no_label_collides_or_leaves_the_drawing(web: Web, open_tab: OpenTab) -> None:
    queries = [each.comparison.query for each in SCENARIOS]
    with open_tab(web, viewer()) as page:
        for view in ("textbook", "internals"):
            for query in [*queries, "left=2pc&right=paxos&seed=77&world=seed"]:
                show(page, f"/lab/?{query}&view={view}")
                expect(page.locator(".lab-timeline text.halo").first).to_be_attached()
                check_labels(page, f"{query}, {view}")
        page.route("**/lab/?*", with_wide_labels)
        for query in queries[0], f"{queries[2]}&view=internals":
            show(page, f"/lab/?{query}")
            check_labels(page, f"{query}, wide")
            page.set_viewport_size(looks.SIZES["1440"])
            expect(page.locator(".lab-timeline text:has-text('调')").first).to_be_attached()


def test_blocking_is_a_warning_and_the_switch_shows_internals(web: Web, open_tab: OpenTab) -> None:
    with open_tab(web, viewer()) as page:
        show(page, "/lab/")
        expect(page.locator("#live b")).to_have_text("Simulated")
        page.get_by_role("link", name="Coordinator database outage").click()
        expect(page.locator("#left-verdict [data-s=wait]")).to_have_text(
            re.compile(r"Blocked for 16\.\d s")
        )
        expect(page.locator("#left-verdict [data-s=ok]")).to_have_count(0)
        expect(page.locator("#left-picture text.wait").first).to_contain_text("blocked for 16")
        expect(page.locator("#right-picture .lab-lanes b")).to_have_text(
            ["Coordinator", "Participant 1", "Participant 2", "Acceptors", "Log"]
        )
        looks.picture(page, "lab-outage")
        page.get_by_role("link", name="Internals").click()
        expect(page.locator("#right-picture .lab-lanes")).to_contain_text("Acceptor 3")
        expect(page.locator("h1")).to_have_text("Coordinator database outage")
        page.evaluate("scrollTo(0, 0)")  # axe rejects a button that is partly under the top bar
        looks.take(page, "lab-internals")


def test_stepping_and_playing_move_both_timelines(web: Web, open_tab: OpenTab) -> None:
    with open_tab(web, viewer()) as page:
        show(page, "/lab/?left=2pc&right=3pc")
        state = page.locator("#left-picture .lab-lanes small").nth(2)
        expect(state).to_have_text("COMMITTED")
        page.locator("#left-log li:has-text('Participant 2') button:has-text('PREPARED')").click()
        expect(state).to_have_text("PREPARED")
        expect(page.locator(".lab-timeline .now")).to_have_count(2)
        page.get_by_role("button", name="Previous event").click()
        expect(state).to_have_text("working")
        page.get_by_role("button", name=re.compile("^16")).click()
        page.get_by_role("button", name="Play").click()
        expect(page.locator(".lab-timeline .now")).to_have_count(0)
        expect(state).to_have_text("COMMITTED")


def test_a_fault_can_be_injected_at_an_event(web: Web, open_tab: OpenTab) -> None:
    with open_tab(web, viewer()) as page:
        show(page, "/lab/?left=2pc&right=paxos")
        page.locator("#left-log button:has-text('vote” reaches')").last.click()
        page.get_by_role("link", name="Crash the process after this step").click()
        expect(page.locator(".faults .chip")).to_contain_text("Prepare worker a2: crash after")
        expect(page.locator("#left-log")).to_contain_text("Crashes for 100 ms")
        expect(page.locator("#pictures")).to_be_in_viewport()
        page.locator(".faults .chip a").click()
        expect(page.locator(".faults")).to_have_count(0)
        page.locator("#left-log button:has-text('PREPARED')").first.click()
        expect(page.locator(".aims")).to_contain_text("Crash Participant 2")
