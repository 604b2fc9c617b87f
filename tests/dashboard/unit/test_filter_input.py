"""Filters and times are understood as people type and paste them."""

from datetime import datetime
from types import SimpleNamespace
from zoneinfo import ZoneInfo

import pytest
from django.utils import translation
from hypothesis import given
from hypothesis import strategies as st

from dashboard.feed.live_lists import LiveList
from dashboard.feed.sources import GRAMMARS
from dashboard.format import labels, timestamps
from dashboard.lists.filters import FilterError, FilterGrammar, TimeSource, parse_filter

GRAMMAR = FilterGrammar(
    keys=("state", "name", "owner", "queue", "store"),
    choices={"state": ("held", "ran_out")},
    labels={"state": {"held": "Held", "ran_out": "Lease expired"}},
    aliases={"lock_holder": "owner"},
    counts=("queue",),
    time=TimeSource(column="at", attribute="at_ms"),
)
SHANGHAI = ZoneInfo("Asia/Shanghai")
NOW_MS = int(datetime(2026, 3, 10, 15, tzinfo=SHANGHAI).timestamp() * 1000)


@pytest.fixture
def clock(monkeypatch):
    clock = SimpleNamespace(now_ms=NOW_MS)
    monkeypatch.setattr(timestamps, "now_ms", lambda: clock.now_ms)
    return clock


@pytest.mark.parametrize(
    ("typed", "canonical"),
    [
        ('"Order:42" -"stats:daily"', '"Order:42" -"stats:daily"'),
        ("https://shop.test/a 14:30 w1@host:4", '"https://shop.test/a" "14:30" "w1@host:4"'),
        ("stock:60 stat:held", '"stock:60" "stat:held"'),
        ("-Lock-Holder:ann", "-owner:ann"),
        ("state:lease expired,held x", 'state:ran_out,held "x"'),
        ('state:"Lease expired" state:lease-expired', "state:ran_out state:ran_out"),
        ("name:file:1", "name:file:1"),
        ('"queue:emails"', '"queue:emails"'),
        ("State: Ran-Out", "state:ran_out"),
        ("state\uff1aheld\uff0cran_out", "state:held,ran_out"),
        ("\ufeffstate:held\u00a0“two words”\u200b\r\n", 'state:held "two words"'),
        ("since:2026-03-01", "since:2026-02-28T16:00:00Z"),
        ("until:2026/3/1", "until:2026-03-01T15:59:59.999Z"),
        ("until:20260301", "until:2026-03-01T15:59:59.999Z"),
        ("since:2026-03-01 14:30:05 x", 'since:2026-03-01T06:30:05Z "x"'),
        ("since:2026-03-01T14:30:05,25-05:00", "since:2026-03-01T19:30:05.250Z"),
        ("since:2026-03-01 14:30 UTC", "since:2026-03-01T14:30:00Z"),
        ("since:2:30 PM", "since:2026-03-10T06:30:00Z"),
        ("since:\uff11\uff14\uff1a\uff13\uff10", "since:2026-03-10T06:30:00Z"),
        ("since:23:50 until:0:10", "since:2026-03-09T15:50:00Z until:2026-03-09T16:10:00Z"),
        ("since:14:00 until:16:00", "since:2026-03-10T06:00:00Z until:2026-03-10T08:00:00Z"),
        ("since:yesterday 9am", "since:2026-03-09T01:00:00Z"),
        ("since:1772323200", "since:2026-03-01T00:00:00Z"),
    ],
)
def test_a_filter_is_read_in_the_viewers_zone(clock, typed, canonical):
    row_filter = parse_filter(typed, GRAMMAR, SHANGHAI)
    assert str(row_filter) == canonical
    assert parse_filter(canonical, GRAMMAR) == row_filter


@pytest.mark.parametrize("typed", ["90m", "1h30m", "1.5H", "90 min", "90 minutes ago", "PT90M"])
def test_a_duration_counts_back_from_now(clock, typed):
    [term] = parse_filter(f"since:{typed}", GRAMMAR).terms
    assert term.bound_ms() == NOW_MS - 90 * 60_000


@pytest.mark.parametrize(
    ("typed", "message"),
    [
        ("-stat:held", "Did you mean “state”"),
        ("-snice:15m", "Did you mean “since”"),
        ("queue:emails", "quotation marks"),
        ("-file:1", "are: state, name, owner/lock_holder, queue, store, since, until. To search"),
        ("x -kwargs.order:7", "Unknown filter key “kwargs.order:”"),
        ("--state:held", "Unknown filter key “-state:”"),
        ("-状态\uff1aheld", "Unknown filter key “状态:”"),
        ("state: name:x", "needs a value"),
        ("since:01/02/2026", "year first"),
        ("since:2026-02-30", "not a valid time"),
        ("since:25:00", "not a valid time"),
        ("since:15", "not a valid time"),
        ("since:0001-01-01", "not a valid time"),
        ("since:999999999w", "not a valid time"),
        ("since:1h until:2h", "range is empty"),
    ],
)
def test_an_invalid_or_ambiguous_filter_is_explained(typed, message):
    with pytest.raises(FilterError, match=message):
        parse_filter(typed, GRAMMAR, SHANGHAI)


@pytest.mark.parametrize("language", ["en", "zh-hans"])
@pytest.mark.parametrize(
    ("name", "states"),
    [
        ("transactions", labels.TRANSACTION_STATES),
        ("locks", labels.LOCK_STATES),
        ("counters", labels.COUNTER_STATES),
        ("queues", labels.QUEUE_STATES),
    ],
)
def test_a_list_accepts_each_state_as_its_column_shows_it(name, states, language):
    with translation.override(language):
        for state, (label, *_looks) in states.items():
            assert str(parse_filter(f"state:{label}", GRAMMARS[name])) == f"state:{state}"


@given(st.lists(st.sampled_from([*'-:" ,“”9TZ+', "since:", "name:", "12:00", "2026-03-01", "h"])))
def test_the_canonical_text_of_any_filter_means_the_same(parts):
    try:
        row_filter = parse_filter("".join(parts[:12]), GRAMMAR)
    except FilterError:
        return
    assert parse_filter(str(row_filter), GRAMMAR) == row_filter


def test_rows_leave_a_live_list_when_its_time_range_moves_past_them(clock):
    rows = [
        SimpleNamespace(id=name, sort_key=(name,), at_ms=NOW_MS - ago_ms)
        for name, ago_ms in (("new", 0), ("old", 50_000))
    ]
    view = LiveList(parse_filter("since:1m", GRAMMAR))
    view.load(rows, truncated=False)
    assert not view.tick((), NOW_MS)
    clock.now_ms += 20_000
    assert view.tick((), clock.now_ms)
    assert [row.id for row in view.first_page()] == ["new"]
