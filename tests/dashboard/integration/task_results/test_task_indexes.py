"""The task list reads index ranges or a stated window, and misses no task."""

import pytest
from django.db import connection, transaction

from coordination.base.admin import windows
from coordination.django_tasks.operator import recent_runs, scopes, search
from coordination.django_tasks.operator.states import STATE_LABELS, listed_tasks
from dashboard.lists import pagination
from dashboard.lists.filters import parse_filter
from dashboard.task_results.result_list import GRAMMAR, newest_first, task_table
from tests.support.dashboard.task_results import store_tasks, task_operator
from tests.support.dashboard.users import signed_in
from tests.support.databases import ALIASES

pytestmark = pytest.mark.django_db(transaction=True, databases=ALIASES)


@pytest.fixture
def client():
    return signed_in(task_operator())


def listed(page):
    return [item.row.id for item in page.context["rows"]]


def rows_read(call, *args):
    """Return how many rows of the task table a call reads through indexes or sequentially."""
    counter = """SELECT seq_tup_read + idx_tup_fetch FROM pg_stat_xact_user_tables
        WHERE relid = 'concord_task'::regclass"""
    with transaction.atomic(), connection.cursor() as cursor:
        (before,) = cursor.execute(counter).fetchone()
        call(*args)
        return cursor.execute(counter).fetchone()[0] - before


@pytest.mark.cases(ci=1)
@pytest.mark.parametrize("count_max", [3, 1000])
def test_pages_agree_with_a_scan_of_the_table(database, monkeypatch, count_max):
    monkeypatch.setattr(scopes, "COUNT_MAX", count_max)
    monkeypatch.setattr(pagination, "PAGE_ROWS", 5)
    for state in (*STATE_LABELS, "overdue", "lost"):
        store_tasks(state, 7, task="shop.a#encoded")
        store_tasks(state, 2, task="shop.b", ago_s=7200)
    tasks = listed_tasks("default").order_by("-enqueued_at", "-pk")
    expected = {f"status:{state}": tasks.filter(state=state) for state in STATE_LABELS}
    expected["task:shop.a status:waiting"] = tasks.filter(task="shop.a", state="waiting")
    expected["status:retrying since:1h"] = tasks.filter(task="shop.a", state="retrying")
    expected["task:shop.a,shop.b -since:1h"] = tasks.filter(task="shop.b")
    expected["task:shop.a task:shop.b"] = tasks.none()
    queries = newest_first(task_table("default"))

    for text, matching in expected.items():
        row_filter = parse_filter(text, GRAMMAR)
        pages = [queries.page(row_filter, now_ms=0)]
        while pages[-1].older:
            pages.append(queries.page(row_filter, now_ms=0, older=pages[-1].older))
        assert [item.row.id for page in pages for item in page.rows] == [row.pk for row in matching]
        if pages[-1].newer:
            assert queries.page(row_filter, now_ms=0, newer=pages[-1].newer).rows == pages[-2].rows
    for state, count in scopes.count_by_state("default").items():
        assert count == min(tasks.filter(state=state).count(), count_max + 1)


@pytest.mark.cases(ci=0)
def test_no_page_reads_a_backlog_that_the_statistics_lack(client, database, monkeypatch):
    monkeypatch.setattr(windows, "WINDOW_ROWS", 10)
    monkeypatch.setattr(pagination, "PAGE_ROWS", 10)
    for module in scopes, recent_runs:
        monkeypatch.setattr(module, "COUNT_MAX", 10)
    (rare,) = store_tasks("failed", 1, task="shop.rare", ago_s=900)
    store_tasks("successful", 1500, ago_s=800)
    with connection.cursor() as cursor:
        cursor.execute("ANALYZE concord_task")
    for state in "failed", "overdue", "scheduled":
        store_tasks(state, 1500)
    filters = [*(f"status:{state}" for state in STATE_LABELS), "", "task:shop.rare", rare, "text"]
    urls = [f"/task-results/?q={text}" for text in filters]
    urls += ["/task-results/?sort=-duration", "/task-summary/"]
    urls += [f"/admin/coordination/taskrow/?{q}" for q in ("", "state=waiting", "name=shop.rare")]

    costs = {url: rows_read(client.get, url) for url in urls}

    assert all(0 < cost < 750 for cost in costs.values()), costs


def test_worker_functions_use_only_the_primary_key(database):
    scans = """SELECT indexrelid::regclass::text, pg_stat_get_xact_numscans(indexrelid)
        FROM pg_index WHERE indrelid = 'concord_task'::regclass"""
    with connection.cursor() as cursor:
        cursor.execute("VACUUM ANALYZE concord_task")
        with transaction.atomic():
            before = set(cursor.execute(scans).fetchall())
            cursor.execute("""SELECT concord_task_start('{"a": "1"}', '{}'),
                concord_task_finish('{"successes": {"a": []}, "releases": {"a": "1"}}')""")
            used = set(cursor.execute(scans).fetchall()) - before
    # Django gives a text key a second index, for LIKE.
    on_the_key = ("concord_task_pkey", "concord_task_id_")
    assert {index.startswith(on_the_key) for index, _count in used} == {True}, used


@pytest.mark.cases(ci=0)
def test_window_is_stated_and_no_action_is_silently_partial(client, database, monkeypatch):
    monkeypatch.setattr(windows, "WINDOW_ROWS", 3)
    old = store_tasks("failed", 1, task="shop.old", ago_s=900)
    failed = store_tasks("failed", 3, ago_s=800)
    store_tasks("successful", 9, task="shop.busy")
    admin = "/admin/coordination/taskrow/"

    def confirmations(text, admin_query):
        form = {"action": "retry", "index": 0, "select_across": 1, "_selected_action": failed[0]}
        yield client.post("/task-results/confirm-retry", {"matching": text}).text
        yield client.post(f"{admin}?{admin_query}", form, follow=True).text

    assert set(listed(client.get("/task-results/?q=send"))) == set(failed)
    page = client.get("/task-results/?q=old+status:failed")
    assert listed(page) == []
    window = page.context["window"]
    for url in window["wider"], window["older"], f"/task-results/?q={old[0]}":
        assert listed(client.get(url)) == old
    for query in (
        f"q={old[0]}",
        "name=shop.old&enqueued_at__gte=2020-01-01T00:00Z",
        "q=old&window=9",
    ):
        assert [row.pk for row in client.get(f"{admin}?{query}").context["cl"].result_list] == old
    assert all("Retry 4 tasks" in text for text in confirmations("task:shop.*", "state=failed"))
    for word in "shop", "old":
        assert all("Older tasks were not" in text for text in confirmations(word, f"q={word}"))
    assert old[0] in client.get("/task-results/?q=old&format=csv").text
    monkeypatch.setattr(search, "ARGUMENTS_MAX", 3)
    assert client.get("/task-results/?q=old&format=csv").status_code == 400
