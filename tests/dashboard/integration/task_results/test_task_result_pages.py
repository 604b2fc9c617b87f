"""The list of results of Django's tasks, and the page of one task."""

import re
import sys
from html import unescape

import pytest
from django.db import connection

import coordination.django_tasks
from coordination.django_tasks.tables import TaskRow
from dashboard.format.links import message_url
from dashboard.lists import pagination
from tests.support.dashboard import queues
from tests.support.dashboard.task_results import every_status, store_tasks
from tests.support.dashboard.users import make_user, signed_in, viewer
from tests.support.databases import ALIASES
from tests.support.django_tasks import task_bodies
from tests.support.django_tasks.task_queues import attempt_next

pytestmark = pytest.mark.django_db(transaction=True, databases=ALIASES)


@pytest.fixture
def client():
    return signed_in(viewer())


def rows(page):
    return [item.row for item in page.context["rows"]]


@pytest.mark.cases(ci=0)
def test_the_list_filters_sorts_and_exports(client, database, name):
    ids = every_status(database, name)
    keys = {value: key for key, value in ids.items()}

    def listed(**query):
        return [keys[row.id] for row in rows(client.get("/task-results/", query))]

    assert listed() == [*ids][::-1]
    assert listed(q="status:failed") == ["lost", "failed"]
    assert listed(q="task:*.echo -status:failed") == ["ready", "running"]
    assert listed(q=f"queue_name:{name} third") == ["retried"]
    assert listed(q=ids["added"]) == ["added"]
    assert listed(q="since:1h") == listed()
    assert listed(q="until:1h") == listed(q="queue_name:other") == []
    assert listed(sort="-attempts")[0] == "retried"
    counts = [facet["count"] for facet in client.get("/task-results/").context["facets"]]
    assert counts == ["6", "0", "1", "1", "0", "2", "0", "2"]
    suggested = client.get("/task-results/", {"suggest": "task", "text": "ech"}).json()
    assert suggested == {"values": [task_bodies.echo.module_path]}
    header, line = client.get("/task-results/?q=third&format=csv").text.splitlines()
    assert header.endswith("attempts,enqueued_at,started_at,finished_at,duration_ms,state")
    assert line.startswith(f"{ids['retried']},successful,{task_bodies.third_time.module_path},")


@pytest.mark.cases(ci=0)
def test_paging_reaches_every_row_in_every_order(client, database, name, monkeypatch):
    ids = every_status(database, name)
    monkeypatch.setattr(pagination, "PAGE_ROWS", 2)
    for sort in ("status", "task", "queue", "-attempts", "started", "-finished", "-duration"):
        address, seen = f"/task-results/?sort={sort}", []
        while address:
            page = client.get(address)
            seen += [row.id for row in rows(page)]
            address = page.context["older"]
        assert sorted(seen) == sorted(ids.values()), sort


@pytest.mark.cases(ci=0)
def test_a_tasks_page_agrees_with_the_list_and_shows_values_and_errors(client, database, name):
    ids = every_status(database, name)
    pages = {}
    for row in rows(client.get("/task-results/")):
        pages[row.id] = client.get(row.url)
        assert pages[row.id].context["row"] == row

    def blocks(key):
        found = re.findall(r"<pre.*?>(.*?)</pre>", pages[ids[key]].text, flags=re.DOTALL)
        return [" ".join(unescape(text).split()) for text in found]

    assert blocks("added") == ["42", "[ 1, 2 ]", '{ "more": 39 }']
    assert blocks("ready") == [f"[ {2**70} ]", "{}"]
    assert "stopped sending heartbeats" in blocks("lost")[0]
    assert blocks("retried")[1].startswith("Traceback")
    retried = pages[ids["retried"]].context["result"]
    assert [(e.attempt, e.worker) for e in retried.errors] == [
        (n, retried.runs[0].worker) for n in (2, 1)
    ]
    assert blocks("retried")[1].endswith("ValueError: <b>x</b>: not yet")
    assert "<b>x</b>" not in pages[ids["retried"]].text
    assert client.get("/task-results/unknown/").status_code == 404
    nobody = signed_in(make_user("nobody"))
    for address in "/task-results/", f"/task-results/{ids['added']}/":
        assert nobody.get(address).status_code == 403


@pytest.mark.cases(ci=0)
def test_a_task_links_to_its_message_once_the_observer_has_seen_it(client, database, name):
    result = task_bodies.add.using(queue_name=name).enqueue()
    assert client.get(f"/task-results/{result.id}/").context["links"] == {}
    queue = queues.record(f"tasks.{name}", store=database.store)
    queues.message(queue, "waiting", message=result.id)
    assert client.get(f"/task-results/{result.id}/").context["links"] == {
        "queue": f"/queues/{database.store}/tasks.{name}",
        "message": message_url(database.store, result.id),
    }


@pytest.mark.cases(ci=0)
def test_the_result_of_a_removed_task_with_odd_values_opens(client, database, name):
    result = task_bodies.echo.using(queue_name=name).enqueue(value=["\ud800\0", "x" * 30_000])
    row = TaskRow.objects.get()
    TaskRow.objects.update(call=row.call | {"task": "gone.task"})
    page = client.get(f"/task-results/{result.id}/").text
    assert "gone.task" in page
    assert "\\ud800\\u0000" in page
    assert "Truncated at 20,000 characters" in page


@pytest.mark.cases(ci=0)
def test_a_backend_in_another_database_has_its_own_list(
    client, settings, postgresql_queues, sqlite_queues, name
):
    settings.TASKS = {
        alias: {
            "BACKEND": "coordination.django_tasks.QueueBackend",
            "QUEUES": [],
            "OPTIONS": {"USING": store},
        }
        for alias, store in (("default", postgresql_queues), ("local", sqlite_queues))
    }
    here = task_bodies.add.using(queue_name=name).enqueue()
    there = task_bodies.add.using(queue_name=name, backend="local").enqueue()
    page = client.get("/task-results/")
    assert [row.id for row in rows(page)] == [here.id]
    assert 'href="?q=backend:local"' in page.text
    (row,) = rows(client.get("/task-results/?q=backend:local+since:1h&sort=attempts"))
    assert client.get(row.url).context["row"] == row
    assert there.id in client.post("/task-results/", {"format": "csv", "id": there.id}).text


@pytest.mark.cases(ci=0)
def test_the_page_says_what_is_missing(client, settings, monkeypatch):
    settings.TASKS = {}
    assert "No task backend uses Concord" in client.get("/task-results/").text
    settings.TASKS = {
        "default": {
            "BACKEND": "coordination.django_tasks.QueueBackend",
            "OPTIONS": {"USING": "typo"},
        }
    }
    assert "typo" in client.get("/task-results/").text
    monkeypatch.delattr(coordination.django_tasks, "framework")
    monkeypatch.setitem(sys.modules, "coordination.django_tasks.framework", None)
    assert "tasks framework is not installed" in client.get("/task-results/").text
    assert client.get("/task-results/any/").status_code == 404


@pytest.mark.usefixtures("database")
def test_an_unreadable_table_is_not_shown_as_an_empty_list(client):
    with connection.cursor() as cursor:
        cursor.execute("ALTER TABLE concord_task RENAME TO concord_task_away")
        try:
            pages = [client.get("/task-results/"), client.get("/task-results/any/")]
        finally:
            cursor.execute("ALTER TABLE concord_task_away RENAME TO concord_task")
    for page in pages:
        assert page.status_code == 503
        assert "cannot be read" in page.text


def test_page_shows_free_runs_between_the_attempts(client, database, name, tmp_path):
    database.queue(name).redeclare(backoff=0.01)
    steps = [0, "fail", 0, "return"]
    result = task_bodies.scripted.using(queue_name=name).enqueue(str(tmp_path / "log"), steps)
    for _ in steps:
        attempt_next(database, name)

    page = client.get(f"/task-results/{result.id}/").text
    runs = re.findall(r"<dt>([\w ]+ \d)</dt>", page)
    assert runs == ["Attempt 2", "Free run 2", "Attempt 1", "Free run 1"]
    assert page.count(">Postpone<") == 2


@pytest.mark.cases(ci=0)
def test_a_run_that_a_busy_lock_skipped_is_labelled(client, database):
    (task_id,) = store_tasks("successful", 1, using=database.database)
    stored = TaskRow.objects.using(database.database)
    stored.update(call=stored.get().call | {"skipped": True})
    for url in ("/task-results/", f"/task-results/{task_id}/"):
        assert "</svg>Skipped</span>" in client.get(url).text
