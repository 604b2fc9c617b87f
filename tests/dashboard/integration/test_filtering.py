"""The filter language gives the same results in SQL and in memory."""

import time

import pytest
from hypothesis import given
from hypothesis import strategies as st

from dashboard.limits import FILTER_CHARS, FILTER_TERMS, PAGE_ROWS
from dashboard.lists.filters import FilterError, RowFilter, parse_filter
from dashboard.transactions import queries
from dashboard.transactions.queries import TransactionCursor
from dashboard.transactions.rows import TRANSACTION_GRAMMAR, TRANSACTION_STATES
from tests.support.dashboard.transactions import (
    Story,
    applying,
    heuristic,
    in_doubt,
    many,
    observe,
)

FILTERS = (
    "",
    "state:in_doubt",
    "state:voting",
    "-state:in_doubt",
    "-state:committed",
    "state:committed,aborted",
    "state:heuristic",
    "name:bank.*",
    "name:bank.send_payment",
    "-name:*.send_*",
    "name:a?b",
    "protocol:2pc",
    "-protocol:2pc",
    "outcome:none",
    "outcome:committed,none",
    "-outcome:aborted",
    "participant:bank.a.*",
    "participant:*.deposit -outcome:committed",
    "node:bank",
    "age:>30s",
    "age:<1s",
    "-age:>1m state:applying,in_doubt",
    '"insufficient"',
    "INSUFFICIENT",
    '"100%_"',
    '"order:88197"',
)


def now_ms() -> int:
    return int(time.time() * 1000)


def every_row(row_filter: RowFilter) -> list[str]:
    """Return the gids on all pages of the list, following its cursors."""
    gids: list[str] = []
    older: TransactionCursor | None = None
    while True:
        page = queries.LIST.page(row_filter, now_ms=now_ms(), older=older)
        gids += [row.gid for row in page.rows]
        older = page.older
        if older is None:
            return gids


@pytest.mark.parametrize("text", FILTERS)
def test_a_filter_round_trips_through_its_text(text: str) -> None:
    row_filter = parse_filter(text, TRANSACTION_GRAMMAR)
    assert parse_filter(str(row_filter), TRANSACTION_GRAMMAR) == row_filter


@pytest.mark.parametrize(
    ("text", "said"),
    [
        ("-stat:voting", "Did you mean “state”?"),
        ("state:votng", "Did you mean “voting”?"),
        ("state:", "needs a value"),
        ("state:,", "needs a value"),
        ("outcome:maybe", "not a valid outcome"),
        ("age:30s", "age:>30s"),
        ("age:>old", "age:>30s"),
        ('"open', "unclosed"),
        ("a\x00b", "non-printable"),
        ("x" * (FILTER_CHARS + 1), str(FILTER_CHARS)),
        ("a " * (FILTER_TERMS + 1), str(FILTER_TERMS)),
    ],
)
def test_an_invalid_filter_names_the_problem(text: str, said: str) -> None:
    with pytest.raises(FilterError, match=said.replace("?", r"\?")):
        parse_filter(text, TRANSACTION_GRAMMAR)


@pytest.mark.cases(ci=0)
@given(st.text(max_size=80))
def test_any_text_parses_or_raises_filter_error(text: str) -> None:
    try:
        row_filter = parse_filter(text, TRANSACTION_GRAMMAR)
    except FilterError:
        return
    assert parse_filter(str(row_filter), TRANSACTION_GRAMMAR) == row_filter


def test_transaction_filter_keys_and_states() -> None:
    assert TRANSACTION_GRAMMAR.keys == (
        "state",
        "name",
        "protocol",
        "outcome",
        "participant",
        "node",
        "age",
        "window",
    )
    assert "in_doubt" in TRANSACTION_STATES


@pytest.mark.django_db(transaction=True, databases=["default", "bank_a", "bank_b"])
def test_database_and_memory_agree_on_every_filter() -> None:
    odd = Story(("a.b", "bank_a"), name="a*b 100%_", ago_s=3, key="order:88197").committed()
    observe(*many(12), in_doubt(), applying(), heuristic(), Story(ago_s=2), odd)
    rows = queries.LIST.first(RowFilter(), now_ms=now_ms(), limit=100)[0]
    assert len(rows) == 17

    for text in FILTERS:
        row_filter = parse_filter(text, TRANSACTION_GRAMMAR)
        expected = [row.gid for row in rows if row_filter.matches(row, now_ms())]
        assert every_row(row_filter) == expected, text


@pytest.mark.cases(ci=0)
@pytest.mark.django_db(transaction=True, databases=["default", "bank_a", "bank_b"])
def test_paging_forwards_and_backwards_shows_every_row_once() -> None:
    observe(*many(2 * PAGE_ROWS + 7), *(Story(ago_s=30 + i) for i in range(PAGE_ROWS + 3)))
    everything = RowFilter()
    forth = every_row(everything)
    last = TransactionCursor.of(queries.LIST.first(everything, now_ms=now_ms(), limit=200)[0][-1])
    back: list[str] = [last.gid]
    newer: TransactionCursor | None = last
    while newer is not None:
        page = queries.LIST.page(everything, now_ms=now_ms(), newer=newer)
        back = [row.gid for row in page.rows] + back
        newer = page.newer

    assert len(forth) == len(set(forth)) == 3 * PAGE_ROWS + 10
    assert back == forth
