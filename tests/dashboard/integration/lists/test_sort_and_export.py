"""Lists sort, page, filter by time, suggest values and export."""

import csv
import io
from dataclasses import replace
from http import HTTPStatus

import pytest
from django.test import Client

from coordination.locks.observe.records import LockRecord
from dashboard.counters import views as counter_views
from dashboard.format.timestamps import now_ms
from dashboard.limits import PAGE_ROWS
from dashboard.lists import pagination, views
from dashboard.lists.filters import RowFilter, parse_filter
from dashboard.lists.sorting import SortColumn, SortOrder
from dashboard.lists.tables import RecordTable
from dashboard.locks import views as lock_views
from dashboard.locks.rows import LOCK_GRAMMAR, LockDisplayRow
from dashboard.queues import views as queue_views
from dashboard.transactions import views as transaction_views
from tests.support.dashboard import locks
from tests.support.dashboard.browser import counter_scenes, lock_scenes, queue_scenes
from tests.support.dashboard.interventions import interventions
from tests.support.dashboard.transactions import Story, applying, in_doubt, many, observe
from tests.support.dashboard.users import make_user, signed_in, viewer

pytestmark = pytest.mark.django_db(transaction=True, databases=["default", "bank_a", "bank_b"])

URL = "/interventions/"
LOCKS = RecordTable(
    records=lambda using, row_filter, now_ms: LockRecord.objects.using(using),
    to_row=LockDisplayRow.from_record,
)
BY_P95 = SortOrder(column=SortColumn(key="p95", label="p95", by="hold_ms_p95"), descending=False)


def ids(response):
    return [item.row.id for item in response.context["rows"]]


@pytest.mark.cases(ci=0)
def test_paging_under_a_sort_with_ties_and_nulls_shows_every_row_once():
    values = {f"n{i:03}": (None, 5, 40, None)[i % 4] for i in range(2 * PAGE_ROWS + 21)}
    locks.save(*(locks.record(name, hold_ms_p95=value) for name, value in values.items()))
    for descending in (False, True):
        ordered = sorted(values, key=lambda name: (values[name] or 0, name), reverse=descending)
        ordered.sort(key=lambda name: values[name] is None)
        queries = LOCKS.sorted_queries(replace(BY_P95, descending=descending))
        pages = [queries.page(RowFilter(), now_ms=0)]
        while pages[-1].older:
            cursor = queries.cursor_from(str(pages[-1].older))
            pages.append(queries.page(RowFilter(), now_ms=0, older=cursor))
        assert [each.row.name for page in pages for each in page.rows] == ordered
        for page, previous in zip(pages[1:], pages, strict=False):
            assert queries.page(RowFilter(), now_ms=0, newer=page.newer).rows == previous.rows


def test_a_match_is_found_behind_many_rows_that_only_the_memory_test_rejects(monkeypatch):
    monkeypatch.setattr(pagination, "QUERY_S", 120)
    locks.save(*(locks.record(f"n{i:02}") for i in range(30)))
    row_filter = parse_filter("n29", LOCK_GRAMMAR)
    rows, more = LOCKS.sorted_queries(BY_P95).first(row_filter, now_ms=0, limit=2)
    assert ([each.row.name for each in rows], more) == (["n29"], False)


@pytest.mark.cases(ci=0)
def test_the_sort_is_in_the_url_and_survives_paging_and_filtering():
    interventions(PAGE_ROWS + 10)
    client = signed_in(viewer())
    for sort in ("time", "-operator", "action", "object"):
        first = client.get(URL, {"sort": sort})
        second = client.get(first.context["older"])
        assert sorted(ids(first) + ids(second)) == list(range(1, PAGE_ROWS + 11)), sort
        assert second.text.count("aria-sort") == 1
        assert "This list is not live" in first.text
    assert ids(first)[:3] == [1, 10, 11]
    assert client.get(URL, {"sort": "time", "add": "x"}).url == f"{URL}?q=%22x%22&sort=time"
    assert "Known: time, operator" in client.get(URL, {"sort": "luck"}).context["error"]
    for cursor in ("[", '[1,"x","y"]', '[1,"\\u0000","1"]', '[1,"\\ud800","1"]', '[1,null,"1e99"]'):
        assert ids(client.get(URL, {"older": cursor}, follow=True))[0] == PAGE_ROWS + 10, cursor


@pytest.mark.cases(ci=0)
def test_filters_use_the_viewers_zone_and_tell_names_from_typos():
    interventions(9)
    interventions(1, first=10, name="stats:daily", action="force_release_lock")
    client = signed_in(viewer())

    def get(text):
        return client.get(URL, {"add": text}, follow=True)

    client.cookies["concord_zone"] = "Asia/Shanghai"
    assert ids(get("since:2026-03-01 14:03 until:14:05")) == [5, 4, 3]
    client.cookies["concord_zone"] = "../nowhere"
    assert ids(get("-since:2026-03-01T06:03")) == [2, 1]
    assert ids(get("file:7")) == [7]
    assert 7 not in ids(client.get(get("-file:7").context["as_text_url"]))
    assert ids(get("action:force type:queue")) == [10]
    assert "Did you mean operator:otto?" in get("opertor:otto").text
    interventions(1, first=11, name="operators:all")
    assert "Unknown filter key" in get("-operators:all").context["error"]
    assert ids(get('"operators:all"')) == [11]
    assert get("action:x").context["alternatives"] == [('"action:x"', f"{URL}?q=%22action%3Ax%22")]
    assert client.get(URL, {"suggest": "operator", "text": "R"}).json() == {"values": ["vera"]}


@pytest.mark.cases(ci=0)
def test_an_export_has_every_matching_row_or_says_that_it_was_cut(monkeypatch):
    monkeypatch.setattr(views, "_EXPORT_BATCH", 7)
    interventions(60, actor="otto", reason='=清理, "old"')
    interventions(5, first=61, actor="vera")
    client, query = signed_in(viewer()), {"q": "operator:otto", "sort": "time"}
    response = client.get(URL, query | {"format": "csv"})
    assert response.content.startswith(b"\xef\xbb\xbfid,time,")
    rows = list(csv.DictReader(io.StringIO(response.content.decode("utf-8-sig"))))
    assert [int(row["id"]) for row in rows] == list(range(1, 61))
    assert (rows[0]["time"], rows[0]["reason"]) == ("2026-03-01T06:01:00Z", '\'=清理, "old"')
    assert "first" not in response["Content-Disposition"]

    monkeypatch.setattr(views, "EXPORT_ROWS", 20)
    response = client.get(URL, query | {"format": "json"})
    assert (response.json()["truncated"], response.json()["count"]) == (True, 20)
    assert response.json()["rows"][0]["reason"] == '=清理, "old"'
    assert response["Content-Disposition"].endswith('-first-20-rows.json"')
    for invalid in ({"format": "xls"}, {"format": "csv", "q": "since:x"}):
        assert client.get(URL, invalid).status_code == HTTPStatus.BAD_REQUEST


@pytest.mark.cases(ci=0)
def test_the_selection_is_exported_exactly_and_only_to_viewers():
    interventions(9)
    client, posted = signed_in(viewer()), {"format": "json", "id": ["7", "2", "7", "99"]}
    assert [row["id"] for row in client.post(URL, posted).json()["rows"]] == [7, 2]
    assert client.post(URL, {"format": "json"}).status_code == HTTPStatus.BAD_REQUEST
    for other, status in (
        (Client(), HTTPStatus.FOUND),
        (signed_in(make_user("nobody")), HTTPStatus.FORBIDDEN),
    ):
        assert other.post(URL, posted).status_code == status
        for url in (f"{URL}?format=csv", f"{URL}?suggest=operator", "/find.json?q=a"):
            assert other.get(url).status_code == status


@pytest.mark.cases(ci=0)
def test_every_sort_of_every_live_list_pages_through_all_rows(monkeypatch):
    monkeypatch.setattr(pagination, "PAGE_ROWS", 4)
    observe(*many(5), in_doubt(), applying(), Story(ago_s=2))
    lock_scenes.every_state()
    counter_scenes.every_state()
    queue_scenes.every_state()
    now = now_ms()
    for module in (transaction_views, lock_views, counter_views, queue_views):
        expected = module.PAGE.queries.first(RowFilter(), now_ms=now, limit=1000)[0]
        assert len(expected) > pagination.PAGE_ROWS
        for column in module.PAGE.table.sorts:
            queries = module.PAGE.table.sorted_queries(SortOrder(column=column, descending=True))
            seen, cursor = [], None
            for later_ms in range(0, 1000 * len(expected), 1000):
                page = queries.page(RowFilter(), now_ms=now + later_ms, older=cursor)
                seen += [each.row.id for each in page.rows]
                if (cursor := page.older) is None:
                    break
            assert sorted(seen) == sorted(row.id for row in expected), (
                module.PAGE.name,
                column.key,
            )
