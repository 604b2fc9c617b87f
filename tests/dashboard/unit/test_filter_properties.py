"""Any text in a filter box is parsed or refused with a message."""

from zoneinfo import ZoneInfo

import pytest
from hypothesis import given
from hypothesis import strategies as st

from dashboard.feed.sources import GRAMMARS
from dashboard.lists.filters import FilterError, parse_filter
from tests.support.properties import seeded, texts

VALUES = texts(
    ">",
    "<=",
    "-",
    ",",
    '"',
    "“",
    "”",
    " ",
    "*",
    "0",
    "30",
    "999999",
    "1.5",
    "٣",
    "s",
    "d",
    "w",
    "now",
    "ago",
    "today",
    "P",
    "PT",
    "T",
    "2026-03-01",
    "0001-01-01",
    "9999-12-31",
    "23:59",
    ":60",
    "pm",
    "Z",
    "+08:00",
    "-23:59",
    "9999999999",
    "held",
    "in_doubt",
    max_size=5,
)
ZONES = st.sampled_from([ZoneInfo(name) for name in ("UTC", "Asia/Shanghai", "America/Adak")])


@pytest.mark.cases(quick=0, ci=1)
@pytest.mark.parametrize("name", GRAMMARS)
@seeded(300)
@given(data=st.data(), zone=ZONES)
def test_filter_is_refused_or_has_a_stable_canonical_text(name, data, zone):
    grammar = GRAMMARS[name]
    keys = st.sampled_from(["", "-", "stat:", *(f"{key}:" for key in grammar.all_keys)])
    text = " ".join(data.draw(st.lists(st.tuples(keys, VALUES).map("".join), max_size=3)))

    try:
        canonical = str(parse_filter(text, grammar, zone))
    except FilterError:
        return

    assert str(parse_filter(canonical, grammar)) == canonical
