"""Searches and sorts cover a stated window, which never limits a tab, a name or an export."""

from contextlib import closing
from datetime import timedelta

import pytest
from django.db import connection, transaction

from coordination.base.admin import windows
from coordination.transactions.stores.tables import Transaction
from dashboard.counters import queries as counter_queries
from dashboard.counters.rows import COUNTER_GRAMMAR
from dashboard.format.timestamps import now_ms
from dashboard.lists import views
from dashboard.lists.filters import FilterError, RowFilter, parse_filter
from tests.support.dashboard import counters, locks
from tests.support.dashboard.transactions import Story, heuristic, in_doubt, observe
from tests.support.dashboard.users import signed_in, viewer

pytestmark = pytest.mark.django_db(transaction=True, databases=["default", "bank_a", "bank_b"])
LISTS = pytest.mark.parametrize("path", ["/locks/", "/counters/"])


@pytest.fixture
def client(monkeypatch):
    """Store six locks and counters, of which `n0` is the newest and `n5` has a violation."""
    monkeypatch.setattr(windows, "WINDOW_ROWS", 2)
    for age in range(6):
        fields = {
            "changed_at": locks.now() - timedelta(hours=1 + age),
            "disputed": "wrong" if age == 5 else "",
            "gap": age == 4,
        }
        locks.save(locks.record(f"n{age}", **fields))
        counters.record(f"n{age}", age, **fields)
    return signed_in(viewer())


def names(page):
    return " ".join(item.row.name for item in page.context["rows"])


@pytest.mark.cases(ci=1)
@LISTS
@pytest.mark.parametrize("query", ["q=n&sort=name", "sort=name", "q=name:n*", "q=-name:x"])
def test_search_or_sort_states_its_window_and_links_to_more(client, path, query):
    page = client.get(f"{path}?{query}")
    wider = client.get(page.context["window"]["wider"])
    older = client.get(page.context["window"]["older"])

    assert sorted(names(page).split()) == ["n0", "n1", "n5"]
    assert "covers the 2 most recent rows" in page.text
    assert len(wider.context["rows"]) == 6
    assert "list-window" not in wider.text
    assert "n2" in names(older)


@pytest.mark.cases(ci=1)
@LISTS
def test_default_list_tabs_names_and_exports_reach_every_row(client, path):
    expected = {"": "n5 n0 n1 n2 n3 n4", "state:unknown n": "n4", "name:n3": "n3"}
    for text, listed in expected.items():
        page = client.get(path, {"q": text})
        assert (names(page), page.context["window"]) == (listed, None)
    assert names(client.get(path, {"q": "n3"})) == "n3"
    exported = client.get(path, {"q": "n window:1", "sort": "name", "format": "json"}).json()
    assert (exported["count"], exported["truncated"]) == (6, False)


def test_old_transactions_are_covered_by_state_by_id_or_if_they_need_attention(client):
    urgent = [in_doubt(), heuristic()]
    old = Story(ago_s=800).refused()
    recent = [Story(ago_s=age).committed() for age in (10, 20)]
    observe(*urgent, old, *recent)

    for text, stories in (("bank", urgent + recent), (old.gid, [old]), ("state:aborted a", [old])):
        listed = client.get("/transactions/", {"q": text}).context["rows"]
        assert {item.row.gid for item in listed} == {story.gid for story in stories}


def test_old_transaction_is_found_by_its_idempotency_key(client):
    old = Story(ago_s=800, key="order-42").committed()
    observe(old, *(Story(ago_s=age).committed() for age in (10, 20)))
    Transaction.objects.create(
        gid=old.gid, key="order-42", pending=0, unfinished=0, created_at=old.at, deadline_at=old.at
    )

    listed = client.get("/transactions/", {"q": "order-42"}).context["rows"]
    found = client.get("/find.json", {"q": "order-42"}).json()["results"]

    assert [item.row.gid for item in listed] == [old.gid]
    assert [result["name"] for result in found] == [old.gid]


def test_export_includes_a_lock_that_is_reused_meanwhile(client, monkeypatch):
    export_values = views.export_values

    def reuse_and_export(*args):
        with closing(connection.copy()) as observer, observer.cursor() as cursor:
            cursor.execute("UPDATE concord_lock_record SET changed_at = now() WHERE name = 'n3'")
        return export_values(*args)

    monkeypatch.setattr(views, "_EXPORT_BATCH", 2)
    monkeypatch.setattr(views, "export_values", reuse_and_export)

    rows = client.get("/locks/", {"format": "json"}).json()["rows"]

    assert " ".join(row["name"] for row in rows) == "n5 n0 n1 n2 n3 n4"


def test_find_states_its_window_and_finds_whole_names_beyond_it(client):
    found = client.get("/find.json", {"q": "n3"}).json()
    assert sorted(result["kind"] for result in found["results"]) == ["Counter", "Lock"]
    assert "2 most recent" in found["window"]

    page = client.get("/find", {"q": "N3"})
    assert page.context["results"] == []
    assert 'href="?q=N3&amp;window=20"' in page.text
    assert ">n3</a>" in client.get("/find", {"q": "N3", "window": "20"}).text


@pytest.mark.parametrize("text", ["window:0", "window:many", "window:1,2", "-window:5"])
def test_invalid_window_is_rejected(text):
    with pytest.raises(FilterError, match="window"):
        parse_filter(text, COUNTER_GRAMMAR)


def test_counts_stop_above_the_cap(client, monkeypatch):
    monkeypatch.setattr(windows, "COUNT_MAX", 2)
    counts = counter_queries.count_by_state(now_ms())
    assert (counts["still"], counts["disputed"]) == (3, 1)


def test_counters_of_all_states_are_merged_from_any_cursor(client):
    counters.record("a", 0, minimum=0, last={"kind": "counter.deleted"})
    counters.record("n1-counting", 1)
    counters.record("n2-full", 1, maximum=1)
    queries = counter_queries.LIST
    now = now_ms()
    rows = list(queries.first(RowFilter(), now_ms=now, limit=20)[0])

    assert " ".join(row.name for row in rows) == "n5 n0 n1 n1-counting n2 n2-full n3 n4 a"
    for index, row in enumerate(rows):
        for backwards, beyond in ((False, rows[index + 1 :]), (True, rows[:index][::-1])):
            cursor = queries.cursor_of(row)
            read = queries.read(RowFilter(), cursor, backwards=backwards, now_ms=now, limit=2)
            assert read == beyond[:2]


def test_counter_state_matches_the_expression_of_its_index():
    at_bound = parse_filter("state:at_bound", COUNTER_GRAMMAR)
    records = counter_queries.matching_records("default", at_bound, now_ms())
    with transaction.atomic(), connection.cursor() as cursor:
        cursor.execute("SET LOCAL enable_sort = off")
        assert "concord_counterrec_state" in records.order_by("name_c").explain()
