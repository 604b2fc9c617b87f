"""The overview's headline, with real processes that stop and recover."""

import os
import time

import pytest
from playwright.sync_api import expect

from coordination.health.records import Incident
from tests.support.dashboard.browser.pages import MARKS, live
from tests.support.dashboard.browser.running_system import busy_cpus, running_system
from tests.support.dashboard.users import viewer
from tests.support.deadlines import within
from tests.support.waiting import until

pytestmark = [*MARKS, pytest.mark.alone, pytest.mark.cases(ci=0)]

DETECTED_WITHIN_S = 15
RECOVERY_MS = 120_000
SOAK_S = float(os.environ.get("CONCORD_SOAK_S", "300"))
# what is frozen → the cause, a part of its title, and a part of its command
DRILLS = {
    "prepare": ("prepare_worker_missing", "prepare worker", "concord run --only prepare"),
    "finish": ("finish_worker_missing", "finish worker", "concord run --only finish"),
    "sweep": ("sweeper_missing", "sweeper", "concord run --only sweep"),
    "observe": ("observer_missing", "observer", "concord run --only observe"),
    "broker": ("broker_unreachable", "broker", "concord doctor"),
    "bank_b": ("database_unreachable", "bank_b", "concord doctor"),
    # The server of the heartbeats and the feed, then that of the page's own data.
    "redis": ("store_unreachable", "unreachable", "concord doctor"),
    "postgresql": ("database_unreachable", "unreachable", "concord doctor"),
}
RECORD_CHANGES = """() => {
    const seen = (window.seen = {});
    const note = (name, state) => {
        seen[name] ??= [];
        if (seen[name].at(-1) !== state) seen[name].push(state);
    };
    const record = () => {
        note("health", document.querySelector("h1").dataset.health);
        for (const tile of document.querySelectorAll("#tiles a")) note(tile.href, tile.dataset.v);
    };
    const everything = { subtree: true, attributes: true, childList: true };
    new MutationObserver(record).observe(document.body, everything);
    record();
}"""


@pytest.fixture
def current_observer():
    """Replace the fixture that fakes the observer's progress."""


@pytest.fixture
def system(settled, servers, process_environment, tmp_path):
    with running_system(servers, process_environment, tmp_path) as running:
        yield running


def wait_until_ok(page):
    expect(page.locator("h1")).to_have_attribute("data-health", "ok", timeout=RECOVERY_MS)
    expect(page.locator("#live b")).to_have_text("Live", timeout=RECOVERY_MS)


@pytest.mark.timeout(900)
def test_the_headline_names_each_outage_and_its_fix_and_recovers(system, open_tab, capsys):
    with open_tab(system.web, viewer()) as page:
        live(page, "/")
        wait_until_ok(page)
        for name, (cause, title, command) in DRILLS.items():
            problem = page.locator(f"#problems [data-cause={cause}]").first
            with system.frozen(name):
                frozen_at = time.monotonic()
                with within(DETECTED_WITHIN_S, slack_s=0):
                    problem.wait_for(timeout=RECOVERY_MS)
                detected_s = time.monotonic() - frozen_at
                assert page.locator("h1").get_attribute("data-health") in {"degraded", "down"}
                expect(page.locator("h1")).to_contain_text(title)
                expect(problem.locator(".command code")).to_contain_text(command)
                if name == "prepare":
                    until(Incident.objects.filter(cause=cause).exists, "an incident opens")
            resumed_at = time.monotonic()
            wait_until_ok(page)
            recovered_s = time.monotonic() - resumed_at
            with capsys.disabled():
                print(f"\n{name}: shown in {detected_s:.1f} s, ok in {recovered_s:.1f} s")
        live(page, "/incidents/")
        expect(page.locator("main")).to_contain_text("The prepare worker is not running")


@pytest.mark.soak
@pytest.mark.timeout(SOAK_S + 600)
def test_a_healthy_system_stays_ok_under_cpu_load(system, open_tab):
    with open_tab(system.web, viewer()) as page:
        live(page, "/")
        wait_until_ok(page)
        system.start_load("--rate=3", "--clerks=2")
        for verdict in ("atomicity", "mutual_exclusion"):
            tile = page.locator(f"#tiles a[href$='/{verdict}/']")
            expect(tile).to_have_attribute("data-v", "ok", timeout=RECOVERY_MS)
        wait_until_ok(page)
        page.evaluate(RECORD_CHANGES)
        with busy_cpus(processes_per_core=3):
            page.wait_for_timeout(SOAK_S * 1000)
        seen = page.evaluate("window.seen")

    assert seen.pop("health") == ["ok"]
    # A verdict may begin to hold when its primitive is first used, but must not stop.
    assert not {name: states for name, states in seen.items() if "ok" in states[:-1]}
