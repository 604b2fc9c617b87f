"""The counter list's filters and paging, and the counter's detail page."""

from http import HTTPStatus

import pytest
from django.urls import reverse
from django.utils.html import escape

from coordination import counter
from dashboard.counters.queries import LIST, changes, count_by_state, get_row, shards
from dashboard.counters.rows import COUNTER_GRAMMAR, CounterState
from dashboard.format.links import object_url
from dashboard.format.timestamps import now_ms
from dashboard.lists.filters import FilterError, parse_filter
from dashboard.lists.pagination import RankCursor
from dashboard.overview.navigation import navigation_counts
from dashboard.tags.counting import counter_url
from tests.support.dashboard.counters import (
    STORE,
    count,
    counter_operator,
    holds,
    observe,
    record,
    violate,
    waves,
)
from tests.support.dashboard.page_content import compact
from tests.support.dashboard.users import make_user, signed_in, viewer
from tests.support.unusual_arguments import unusual_names

pytestmark = pytest.mark.django_db(transaction=True, databases=["default", "bank_a", "bank_b"])


def found(text: str) -> list[str]:
    rows, _ = LIST.first(parse_filter(text, COUNTER_GRAMMAR), now_ms=now_ms(), limit=50)
    return [row.name for row in rows]


@pytest.fixture
def several() -> None:
    record("busy", 12, ago_s=1, rates=waves(5))
    record("calm", 7, ago_s=60, store="zookeeper")
    record("empty", 0, minimum=0, ago_s=1)
    record("full", 9, minimum=0, maximum=9, ago_s=90)
    record("lost", 3, gap=True)
    record("unseen", 5, last=None, ago_s=1)
    record("wrong", -4, disputed="version 3 began at 9")


@pytest.mark.cases(ci=0)
def test_each_filter_returns_the_matching_counters(several: None) -> None:
    page = signed_in(viewer()).get("/counters/")
    assert page.status_code == HTTPStatus.OK
    assert found("") == ["wrong", "busy", "calm", "empty", "full", "lost", "unseen"]
    assert found("state:counting") == ["busy"]
    assert found("state:still") == ["calm", "unseen"]
    assert found("state:at-bound") == ["empty", "full"]
    assert found("state:unknown") == ["lost"]
    assert found("state:disputed") == ["wrong"]
    assert found("value:<0") == ["wrong"]
    assert found("value:>=9") == ["busy", "full"]
    assert found("value:<=-4") == ["wrong"]
    assert found("store:zookeeper") == ["calm"]
    assert found("-store:redis name:c*") == ["calm"]
    assert found("name:f*,e*") == ["empty", "full"]
    assert found('"order-412"') == ["busy"]
    assert found("-order-412 state:counting") == []


def test_rows_and_query_agree_on_every_state(several: None) -> None:
    tallies = count_by_state(now_ms())
    for state in CounterState:
        rows, _ = LIST.first(parse_filter("", COUNTER_GRAMMAR), now_ms=now_ms(), limit=50)
        mine = [row.name for row in rows if row.state_at(now_ms()) is state]
        assert tallies[state] == len(mine)
        assert found(f"state:{state}") == mine


@pytest.mark.cases(ci=0)
@pytest.mark.parametrize("text", ["value:many", "value:=5", "state:held", "value:>"])
def test_an_invalid_filter_shows_an_error(text: str) -> None:
    with pytest.raises(FilterError):
        parse_filter(text, COUNTER_GRAMMAR)
    page = signed_in(viewer()).get(reverse("dashboard:counters"), {"q": text})
    assert page.status_code == HTTPStatus.OK
    assert 'id="filter-error"' in page.content.decode()


def test_pages_of_a_long_list_neither_repeat_nor_hide_a_row() -> None:
    for number in range(120):
        record(f"n{number:03}", number, disputed="odd" if number in (70, 90) else "")
    row_filter, seen = parse_filter("", COUNTER_GRAMMAR), list[str]()
    page = LIST.page(row_filter, now_ms=now_ms())
    while True:
        seen += [row.name for row in page.rows]
        if page.older is None:
            break
        page = LIST.page(row_filter, now_ms=now_ms(), older=RankCursor.parse(str(page.older)))
    back = LIST.page(row_filter, now_ms=now_ms(), newer=page.newer)

    assert seen == ["n070", "n090", *(f"n{n:03}" for n in range(120) if n not in (70, 90))]
    assert [row.name for row in back.rows] == seen[50:100]


@pytest.mark.parametrize(
    "text", ["", "x", "4.redis a", "1.redis", "1.redis a\x00", "1." + "x" * 400]
)
def test_an_invalid_cursor_parses_as_none(text: str) -> None:
    assert RankCursor.parse(text) is None


def test_the_page_lists_changes_with_their_actors() -> None:
    stock = counter("stock/7:é", initial=10, minimum=0, using=STORE)
    stock.add(-3, op_id="order-1")
    stock.adjust(2, actor="ada", reason="two came <back>", op_id="mend")
    observe()
    page = signed_in(viewer()).get("/counters/database/stock/7:é").content.decode()

    assert get_row("database stock/7:é") is not None
    assert [
        (each.version, each.amount, each.actor) for each in changes("database stock/7:é").rows
    ] == [
        (2, 2, "ada"),
        (1, -3, ""),
    ]
    assert "order-1" in page
    assert "<back>" not in page
    assert "You need the permission coordination.adjust_counter" in page
    assert "You need the permission coordination.reset_counter" in page


def test_a_sharded_counter_has_one_page_with_the_sum() -> None:
    hot = counter("hot", initial=100, shards=4, using=STORE)
    for number in range(20):
        hot.add(op_id=f"op-{number}")
    observe()
    row = get_row("database hot")
    assert row is not None
    assert (row.value, row.version) == (120, 20)
    assert sum(cell.value for cell in shards("database hot")) == 120
    assert len(changes("database hot").rows) == 20
    assert found("") == ["hot"]
    client = signed_in(viewer())
    assert client.get("/counters/database/hot").status_code == HTTPStatus.OK
    assert client.get("/counters/database/hot%201").status_code == HTTPStatus.NOT_FOUND


@pytest.mark.cases(ci=0)
@pytest.mark.parametrize("name", ["..", "a/../b", "a//b", "-", "x" * 200, "'\"<b>", "%2F"])
def test_odd_names_have_pages(name: str) -> None:
    record(name, 4)
    row = get_row(f"redis {name}")
    assert row is not None
    client = signed_in(viewer())
    listed = client.get("/counters/").content.decode()
    address = counter_url(row)
    assert escape(address) in listed
    assert client.get(address).status_code == HTTPStatus.OK


def test_a_counter_without_observed_changes_has_a_page() -> None:
    record("unseen", 5, last=None)
    page = signed_in(viewer()).get("/counters/redis/unseen")
    assert "No change has been recorded." in page.content.decode()


def test_an_unknown_counter_is_404() -> None:
    client = signed_in(viewer())
    for address in ("/counters/redis/none", "/counters/redis/", "/counters/redis/?name=%00"):
        assert client.get(address).status_code == HTTPStatus.NOT_FOUND


def test_counter_pages_require_the_view_permission() -> None:
    record("a", 1)
    stranger = signed_in(make_user("nobody"))
    for address in ("/counters/", "/counters/redis/a"):
        assert stranger.get(address).status_code == HTTPStatus.FORBIDDEN


@pytest.mark.cases(ci=0)
def test_a_violation_is_on_the_overview_the_verdict_and_its_counter() -> None:
    holds()
    count("a", 1, 2)
    violate("database a", "version 3 began at 40")
    client = signed_in(counter_operator())
    assert "The history of a counter is violated" in client.get("/").text
    for address in ("/verdicts/counter_history/", "/counters/database/a"):
        page = client.get(address).content.decode()
        assert "version 3 began at 40" in page
    assert "/counters/database/a" in client.get("/verdicts/counter_history/").content.decode()
    assert navigation_counts(now_ms())["miscounted"] == 1


def test_verdict_page_says_what_was_compared_and_when() -> None:
    holds()
    page = signed_in(viewer()).get("/verdicts/counter_history/").text
    assert "<dt>Records in the last full round</dt><dd>100,000</dd>" in compact(page)
    assert "<dt>Length of that round</dt><dd>42.0 s</dd>" in compact(page)
    assert "<dt>dropped</dt>" not in page


def test_an_adjustment_appears_on_the_overview() -> None:
    counter("a", using=STORE).adjust(5, actor="ada", reason="five were forgotten")
    observe()
    page = signed_in(viewer()).get("/").content.decode()
    assert "five were forgotten" in page
    assert "/counters/database/a" in page


def test_search_finds_a_counter_by_name() -> None:
    record("only:one", 1)
    record("some:1", 1)
    record("some:2", 1)
    client = signed_in(viewer())
    assert client.get("/find", {"q": "only:one"}).url == "/counters/redis/only:one"
    assert "/counters/redis/some:2" in client.get("/find", {"q": "some:"}).text


@pytest.mark.cases(ci=0)
def test_counter_with_spaces_in_its_name_has_a_page_a_filter_and_a_cursor():
    names = sorted(unusual_names())
    for name in names:
        count(name, 1)
    rows, _ = LIST.first(parse_filter("", COUNTER_GRAMMAR), now_ms=now_ms(), limit=50)
    client = signed_in(viewer())

    assert sorted(row.name for row in rows) == names
    for row in rows:
        assert client.get(counter_url(row)).context["row"].name == row.name
        assert object_url("counter", f"{row.key} 3") == counter_url(row)
        assert found(f'name:"{row.name}"') == [row.name]
        assert RankCursor.parse(str(RankCursor.of(row))).sort_values == row.sort_key
