"""The counter scripts agree with the server on states, bounds, rates, URLs and order."""

import itertools
from urllib.parse import unquote, urljoin

import pytest

from coordination.counters.core.events import counter_key
from coordination.counters.observe.records import CounterRecord
from dashboard.counters.rows import CounterDisplayRow
from dashboard.format.links import counter_url
from dashboard.format.timestamps import now_ms
from dashboard.limits import COUNTING_MS
from dashboard.tags.counting import per_second, signed
from tests.support.dashboard.browser.pages import MARKS, UNSAFE_NAMES, OpenTab, live
from tests.support.dashboard.counters import record, waves
from tests.support.dashboard.users import Web, viewer

pytestmark = [*MARKS, pytest.mark.cases(ci=0)]

SAID = """async ([rows, now, limits]) => {
    const { boundsOf, rateAt, stateAt } = await import("/static/concord/js/counter/state.js");
    const { number, rate, signed } = await import("/static/concord/js/format.js");
    return rows.map((row) => [
        stateAt(row, now, limits), boundsOf(row, number), rate(rateAt(row.rates, now)),
        signed(row.value),
    ]);
}"""
ADDRESSES = """async (keys) => {
    const { counterUrl, nameOf } = await import("/static/concord/js/ui.js");
    return keys.map((key) => [
        new URL(counterUrl(key), location.href).href, nameOf("counter", key),
    ]);
}"""


def some_rows() -> list[CounterDisplayRow]:
    """Return rows with every combination of bounds, value, age and lost events."""
    made = []
    bounds = (None, 0, 7)
    for index, (low, high, value, ago_s, gap) in enumerate(
        itertools.product(bounds, bounds, (-1_250, 0, 7), (2, 9.5, 11), (False, True))
    ):
        made.append(
            CounterDisplayRow.from_record(
                vars(
                    record(
                        f"n{index}",
                        value,
                        minimum=low,
                        maximum=high,
                        ago_s=ago_s,
                        gap=gap,
                        rates=waves(index % 9),
                        disputed="odd" if index % 11 == 0 else "",
                        last=None if index % 7 == 0 else {"kind": "counter.added"},
                    )
                )
            )
        )
    return made


def test_states_bounds_rates_and_amounts(
    web: Web, open_tab: OpenTab, transactional_db: None
) -> None:
    rows, at = some_rows(), now_ms()
    with open_tab(web, viewer()) as page:
        live(page, "/counters/")
        said = page.evaluate(
            SAID, [[row.to_json() for row in rows], at, {"counting_ms": COUNTING_MS}]
        )
    assert said == [
        [row.state_at(at), row.bounds, per_second(row.rate_at(at)), signed(row.value)]
        for row in rows
    ]


def test_urls_match_the_server(web: Web, open_tab: OpenTab, transactional_db: None) -> None:
    with open_tab(web, viewer()) as page:
        live(page, "/counters/")
        said = page.evaluate(ADDRESSES, [counter_key("redis", name, 1) for name in UNSAFE_NAMES])
        for name, (found, called) in zip(UNSAFE_NAMES, said, strict=True):
            expected = urljoin(page.url, counter_url("redis", name))
            assert (unquote(found), called) == (unquote(expected), name)


def test_sort_order_matches_the_server(web: Web, open_tab: OpenTab, transactional_db: None) -> None:
    for name in ("b", "a", "é", "Z", "a:1", "a-1", "10", "9"):
        record(name, 1, disputed="odd" if name == "9" else "")
        record(name, 1, store="zookeeper")
    rows = sorted(
        (CounterDisplayRow.from_record(vars(each)) for each in CounterRecord.objects.all()),
        key=lambda row: row.sort_key,
    )
    with open_tab(web, viewer()) as page:
        live(page, "/counters/")
        shown = page.locator("#rows tr").evaluate_all("rows => rows.map((row) => row.dataset.id)")
    assert shown == [row.key for row in rows]
