"""All modules load under the CSP, and JavaScript derives the observer's transaction states."""

import json

import pytest
from hypothesis import HealthCheck, Phase, given, settings
from playwright.sync_api import Page

from coordination.transactions.observe import projection as transaction_record
from dashboard.event_log.rows import EventRow
from dashboard.format.timestamps import epoch_ms
from dashboard.transactions.branch_rows import TransactionBranchRow
from dashboard.web import assets
from tests.support.dashboard.browser.pages import MARKS, OpenTab
from tests.support.dashboard.users import Web, viewer
from tests.support.transactions.transaction_histories import histories

pytestmark = [*MARKS, pytest.mark.cases(ci=0)]

HISTORIES = 150
FOLD = """async ([stories, address]) => {
    const { fold } = await import(address);
    return stories.map((events) => events.map((_, i) => fold(events.slice(0, i + 1))));
}"""
LAYOUT = """async ([stories, address]) => {
    const { layout } = await import(address);
    const draw = (events, width) => layout(events, width, events.at(-1).at + 60000);
    return stories.flatMap((events) => [280, 1000].map((width) => draw(events, width)));
}"""
BRANCH = {
    "seq",
    "participant",
    "using",
    "mode",
    "form",
    "vote",
    "reason",
    "actual",
    "attempts",
    "error",
}


def some_histories() -> list:
    """Return the same generated histories in every run."""
    found: list = []

    @settings(
        max_examples=HISTORIES,
        derandomize=True,
        database=None,
        deadline=None,
        phases=[Phase.generate],
        suppress_health_check=list(HealthCheck),
    )
    @given(histories())
    def collect(history: list) -> None:
        found.append(history)

    collect()
    return found


def wire(history: list) -> list[dict]:
    rows = (
        EventRow(
            seq=event.version,
            kind=event.kind,
            object=event.object,
            name=event.name,
            version=event.version,
            at_ms=epoch_ms(event.at) or 0,
            node=event.node,
            actor="",
            data=event.data,
        )
        for event in history
    )
    return [row.to_json() for row in rows]


def evaluate(page: Page, script: str, histories_: list, module: str):
    address = f"/static/concord/js/transaction/{module}.js"
    return page.evaluate(script, [[wire(history) for history in histories_], address])


def test_every_module_loads_in_the_page(web: Web, open_tab: OpenTab) -> None:
    modules = [name for name in assets.bundle().files if name.endswith(".js")]
    of_one_page = ("/pages/", "theme", "retry.js")
    names = [name for name in modules if not any(part in name for part in of_one_page)]
    assert len(names) > 10
    with open_tab(web, viewer()) as page:
        page.goto("/locks/")  # the modules of lists need their elements
        for name in names:
            page.evaluate("async (address) => { await import(address); }", f"/static/{name}")


def test_the_reducer_agrees_with_the_projection_at_every_event(web: Web, open_tab: OpenTab) -> None:
    stories = some_histories()
    assert any(event.kind == "branch.sent" for story in stories for event in story)
    with open_tab(web, viewer()) as page:
        page.goto("/")
        folded = evaluate(page, FOLD, stories, "reducer")
    for history, states in zip(stories, folded, strict=True):
        record = None
        for event, state in zip(history, states, strict=True):
            record = transaction_record.apply(record, event)
            row = record.as_row()
            assert state["state"] == row["state"], json.dumps(wire(history))
            assert (state["outcome"], state["heuristic"]) == (row["outcome"], row["heuristic"])
            assert state["version"] == row["version"]
            for ours, theirs in zip(state["branches"], row["branches"], strict=True):
                assert {key: ours[key] for key in BRANCH} == {key: theirs[key] for key in BRANCH}
                expected = TransactionBranchRow.from_record(theirs, decided_at=row["decided_at"])
                assert (ours["voted"], ours["finished"], ours["phase"]) == (
                    expected.voted_ms,
                    expected.finished_ms,
                    expected.phase,
                )


def test_every_history_can_be_drawn_within_its_width(web: Web, open_tab: OpenTab) -> None:
    stories = some_histories()
    with open_tab(web, viewer()) as page:
        page.goto("/")
        pictures = evaluate(page, LAYOUT, stories, "layout")
    for picture in pictures:
        places = [bar["x"] for bar in picture["bars"]] + [
            arrow["x2"] for arrow in picture["arrows"]
        ]
        assert all(place is not None and 0 <= place <= picture["end"] for place in places)
        assert all(bar["width"] >= 3 for bar in picture["bars"])
        labels = [tick["x"] for tick in picture["ticks"]]
        assert labels == sorted(labels)
