"""In every live list, a row that arrived live matches its header and the row of a reload."""

import json
import operator
import re

import pytest
from playwright.sync_api import expect

from dashboard.feed.sources import GRAMMARS
from tests.support.celery_rows import store_messages
from tests.support.dashboard import locks, transactions
from tests.support.dashboard.browser import cache_scenes, counter_scenes, lock_scenes, queue_scenes
from tests.support.dashboard.browser.pages import MARKS, live
from tests.support.dashboard.task_results import store_tasks
from tests.support.dashboard.users import viewer
from tests.support.waiting import until

pytestmark = [*MARKS, pytest.mark.cases(ci=0)]

MARKUP = "<b>&amp;[[row.id]]"
# A reload runs the script too, so the server's rows are read from a document without scripts.
READ_TABLES = """async () => {
    const describe = (node) => {
        if (node.nodeType === Node.TEXT_NODE) return node.data;
        if (node.matches("time")) return node.dateTime;
        if (node.matches(".sparkc, .flowc")) return "a chart, which has no first paint";
        const content = [...node.childNodes].map(describe).join("");
        if (node.matches(".flash")) return content;
        const link = decodeURIComponent(node.getAttribute("href") ?? "");
        const facts = [...node.classList, link, node.title, ...Object.values(node.dataset)];
        return ` <${node.localName} ${facts.join(" ")}> ${content} </> `;
    };
    const cells = (row) => [...row.querySelectorAll(":scope > :not(.pick)")];
    const read = (body) => ({
        headers: cells(body.parentElement.tHead.rows[0]).map((cell) => cell.textContent),
        rows: Object.fromEntries([...body.rows].map((r) => [r.dataset.id, cells(r).map(describe)])),
    });
    const source = await (await fetch(location.href)).text();
    const reloaded = new DOMParser().parseFromString(source, "text/html");
    return [document, reloaded].map((page) => read(page.getElementById("rows")));
}"""
DURATION = re.compile(r"(?:[\d.]+ (?:ms|s|min|h|d)\b ?)+")


def add_transactions() -> None:
    stories = [transactions.in_doubt(), transactions.applying(), transactions.heuristic()]
    transactions.observe(*stories, *transactions.many(20), transactions.Story(name=MARKUP))


def add_locks() -> None:
    lock_scenes.every_state().tell(locks.record(MARKUP, holders=[locks.held(MARKUP, 7)]))


def add_tasks() -> None:
    for state in ("scheduled", "waiting", "running", "retrying", "failed", "lost", "successful"):
        store_tasks(state, 1, task=MARKUP)


def add_celery_tasks() -> None:
    for state in ("saved", "sent", "running", "lost", "held", "failed", "succeeded"):
        store_messages(state, task=MARKUP)


SCENES = {
    "transactions": add_transactions,
    "locks": add_locks,
    "counters": counter_scenes.every_state,
    "queues": queue_scenes.every_state,
    "task-results": add_tasks,
    "celery-tasks": add_celery_tasks,
    "caches": cache_scenes.every_state,
}


@pytest.fixture(scope="module", autouse=True)
def task_backend():
    """Start this module's web process with a task backend."""
    with pytest.MonkeyPatch.context() as patch:
        patch.setenv("DJANGO_SETTINGS_MODULE", "tests.support.dashboard.task_settings")
        backend = {"BACKEND": "coordination.django_tasks.backend.QueueBackend"}
        patch.setenv("TASKS", json.dumps({"default": backend}))
        yield


def cells_by_header(table: dict) -> dict[tuple[str, str], str]:
    """Return each cell without its durations, which tick. Fail if a row and the header differ."""
    return {
        (row_id, header): DURATION.sub("DURATION ", " ".join(cell.split()))
        for row_id, cells in table["rows"].items()
        for header, cell in zip(table["headers"], cells, strict=True)
    }


@pytest.mark.cases(ci="all")
@pytest.mark.parametrize("name", [*GRAMMARS, "caches"])
@pytest.mark.live_page("locks", "counters", "queues")
def test_a_live_row_matches_its_header_and_a_reload(web, open_tab, name):
    transactions.observe()
    with open_tab(web, viewer()) as page:
        live(page, f"/{name}/")
        expect(page.locator("#rows tr")).to_have_count(0)
        SCENES[name]()
        expect(page.locator("#rows td.pm a").first).to_be_visible()
        assert "pm" in page.locator("#rows td:not(.pick)").first.get_attribute("class").split()

        def read_cells():
            return [cells_by_header(table) for table in page.evaluate(READ_TABLES)]

        try:  # States change with time, and the page follows a moment later.
            until(lambda: operator.eq(*read_cells()))
        except AssertionError:
            arrived, reloaded = read_cells()
            assert arrived == reloaded


def test_the_time_that_a_lock_has_been_held_ticks(web, open_tab):
    locks.Teller().tell(locks.record("stuck", holders=[locks.held("a", 7, ago_s=600, left_s=600)]))
    with open_tab(web, viewer()) as page:
        live(page, "/locks/")
        cell = page.locator("#rows td.held")
        expect(cell).to_contain_text(re.compile(r"1\d min"))
        expect(cell).not_to_have_text(cell.text_content())
