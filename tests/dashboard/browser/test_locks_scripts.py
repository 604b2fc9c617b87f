"""The lock scripts agree with the server, and their diagrams do not overlap."""

import itertools
import json
import re
from typing import Any

import pytest
from django.core.serializers.json import DjangoJSONEncoder

from dashboard.format.labels import LOCK_STATES
from dashboard.format.links import lock_key_url
from dashboard.format.timestamps import now_ms
from dashboard.limits import ENDING_MS, ENDING_SHARE
from dashboard.locks.rows import LockDisplayRow, lock_state_label
from tests.support.dashboard.browser.pages import MARKS, UNSAFE_NAMES, OpenTab, live
from tests.support.dashboard.locks import held, queued, record, wire
from tests.support.dashboard.users import Web, viewer

pytestmark = [*MARKS, pytest.mark.cases(ci=0)]

STATES = """async ([rows, now, limits, words]) => {
    const { stateAt, stateLabel } = await import("/static/concord/js/lock/state.js");
    return rows.map((row) => {
        const state = stateAt(row, now, limits);
        return [state, stateLabel(row, state, words[state][0])];
    });
}"""
ADDRESSES = """async (keys) => {
    const { lockUrl } = await import("/static/concord/js/ui.js");
    return keys.map((key) => new URL(lockUrl(key), location.href).href);
}"""
LANES = """async ([row, now, width]) => {
    const { layout, merged } = await import("/static/concord/js/lock/lanes.js");
    return layout({ row, grants: merged(row, []), refusals: [], now, windowMs: 120000, width });
}"""
GRAPH = """async (graph) => {
    const { layout } = await import("/static/concord/js/waits/layout.js");
    return layout(graph);
}"""


def as_sent(data):
    """Return the data with its lazy texts translated, as the socket sends it."""
    return json.loads(json.dumps(data, cls=DjangoJSONEncoder))


def some_rows() -> list[LockDisplayRow]:
    """Return rows with every combination of mode, remaining lease and lost events."""
    made = []
    modes = (("exclusive", 1, "lock"), ("shared", 1, "lock"), ("permit", 5, "semaphore"))
    lefts = (-3.0, 0.4, 2.0, 4.9, 5.2, 27.0)
    states = ("held", "handed")
    for (mode, limit, kind), left_s, state, gap in itertools.product(
        modes, lefts, states, (False, True)
    ):
        fields: dict[str, Any] = {"mode": mode, "limit": limit, "state": state}
        holders = [held(f"o{i}", 7 + i, left_s=left_s, **fields) for i in range(2)]
        made.append(record("x", kind=kind, holders=holders, gap=gap))
    party = [queued("p", mode="party", limit=4)]
    made += [
        record("b", kind="barrier", waiters=party),
        record("b", kind="barrier"),
        record("f"),
        record("f", last_end="expired"),
        record("d", disputed="two at once", holders=[held("o", 7)]),
    ]
    return [LockDisplayRow.from_record(wire(each)) for each in made]


def test_states_and_labels_match_the_server(web: Web, open_tab: OpenTab) -> None:
    rows, at = some_rows(), now_ms()
    limits = {"ending_ms": ENDING_MS, "ending_share": ENDING_SHARE}
    with open_tab(web, viewer()) as page:
        live(page, "/locks/")
        labels = {state: [str(label)] for state, (label, *_) in LOCK_STATES.items()}
        said = page.evaluate(STATES, [[as_sent(row.to_json()) for row in rows], at, limits, labels])
    assert said == [
        [row.state_at(at).value, lock_state_label(row.state_at(at).value, row)] for row in rows
    ]


def test_urls_match_the_server(web: Web, open_tab: OpenTab) -> None:
    keys = [f"redis lock {name}" for name in UNSAFE_NAMES]
    with open_tab(web, viewer()) as page:
        live(page, "/locks/")
        said = page.evaluate(ADDRESSES, keys)
        theirs = page.evaluate(
            "(all) => all.map((each) => new URL(each, location.href).href)",
            [lock_key_url(key) for key in keys],
        )
    decoded = [page_address.replace("%27", "'") for page_address in said]
    assert [unquoted(each) for each in decoded] == [unquoted(each) for each in theirs]


def unquoted(address: str) -> str:
    from urllib.parse import unquote

    return unquote(address)


@pytest.mark.parametrize("width", [420, 1_000])
def test_any_lock_can_be_drawn_within_its_width(web: Web, open_tab: OpenTab, width: int) -> None:
    with open_tab(web, viewer()) as page:
        live(page, "/locks/")
        pictures = [
            page.evaluate(LANES, [as_sent(row.to_detail_json()), now_ms(), width])
            for row in some_rows()[::5]
        ]
    for picture in pictures:
        assert all(0 <= bar["x"] <= bar["x"] + bar["width"] <= width for bar in picture["bars"])
        assert all(0 <= mark["x"] <= width for mark in picture["marks"])


def graph_of(waits: list[tuple[str, str]], cycles: list[list[int]]) -> dict[str, Any]:
    edges = [
        {
            "waiter": waiter,
            "holder": holder,
            "key": f"redis lock {i}",
            "name": f"lock-{i}",
            "waiter_owner": waiter,
            "holder_owner": holder,
            "since": 0,
            "token": "1",
            "any_of": False,
        }
        for i, (waiter, holder) in enumerate(waits)
    ]
    return {"edges": edges, "cycles": cycles, "behind": []}


@pytest.mark.parametrize(
    ("waits", "cycles"),
    [
        ([], []),
        ([("t:a", "t:a")], [[0]]),
        ([("t:a", "t:b"), ("t:b", "t:a")], [[0, 1]]),
        ([(f"t:{i}", f"t:{(i + 1) % 7}") for i in range(7)], [list(range(7))]),
        ([("t:a", "t:b"), ("t:b", "t:a"), ("t:c", "t:d"), ("t:d", "t:c")], [[0, 1], [2, 3]]),
        ([(f"t:{i}", "t:h") for i in range(100)], []),
        ([(f"t:{i}", f"t:{i + 1}") for i in range(30)], []),
    ],
    ids=["none", "self", "pair", "seven", "two-pairs", "hundred", "chain"],
)
def test_graph_boxes_do_not_overlap(
    web: Web, open_tab: OpenTab, waits: list[tuple[str, str]], cycles: list[list[int]]
) -> None:
    with open_tab(web, viewer()) as page:
        live(page, "/locks/")
        picture = page.evaluate(GRAPH, graph_of(waits, cycles))
    boxes = picture["boxes"]
    assert len(boxes) + picture["left"] == len({each for wait in waits for each in wait})
    for one, two in itertools.combinations(boxes, 2):
        apart = abs(one["x"] - two["x"]) >= 176 or abs(one["y"] - two["y"]) >= 44
        assert apart, (one, two)
    for box in boxes:
        assert 0 <= box["x"] <= picture["width"] - 176
        assert 0 <= box["y"] <= picture["height"] - 44


def test_no_graph_edge_passes_behind_an_unrelated_box(web: Web, open_tab: OpenTab) -> None:
    skipping = [(f"t:{i}", f"t:{j}") for i in range(6) for j in range(i)]
    shared = [(f"t:w{i}", f"t:h{j}") for i in range(6) for j in range(3)]
    ring = [("t:a", "t:b"), ("t:b", "t:c"), ("t:c", "t:a")]
    behind = [(f"t:{i}", f"t:{each}") for i, each in enumerate("abcab")]
    graphs = [graph_of(skipping, []), graph_of(shared, []), graph_of(ring + behind, [[0, 1, 2]])]
    with open_tab(web, viewer()) as page:
        live(page, "/locks/")
        pictures = [page.evaluate(GRAPH, graph) for graph in graphs]
    for picture in pictures:
        for edge in picture["edges"]:
            ends = edge["key"].split("\n")[:2]
            others = [box for box in picture["boxes"] if box["id"] not in ends]
            assert not [box for box in others if covers(box, edge["d"])], edge["key"]


def covers(box: dict[str, Any], path: str) -> bool:
    """Return whether a cubic curve passes behind a box."""
    numbers = [float(each) for each in re.findall(r"-?[\d.]+", path)]
    for step in range(61):
        t = step / 60
        parts = ((1 - t) ** 3, 3 * t * (1 - t) ** 2, 3 * t * t * (1 - t), t**3)
        x, y = (sum(p * numbers[2 * i + k] for i, p in enumerate(parts)) for k in (0, 1))
        if box["x"] < x < box["x"] + 176 and box["y"] < y < box["y"] + 44:
            return True
    return False
