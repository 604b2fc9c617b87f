"""A filter means the same to a list, its counts and its actions, and their dialogs state it."""

import pytest

from coordination.base.admin import task_search, windows
from coordination.celery_outbox.operator import message_filter
from dashboard.database import QueryTimeoutError
from dashboard.feed.snapshots import read_snapshot
from dashboard.format.timestamps import now_ms
from dashboard.lists.tables import RecordTable
from tests.support.celery_rows import store_messages
from tests.support.dashboard import counters, locks, queues, transactions
from tests.support.dashboard.task_results import scheduled, store_tasks
from tests.support.dashboard.users import make_user, signed_in
from tests.support.databases import ALIASES

pytestmark = pytest.mark.django_db(transaction=True, databases=ALIASES)

CELERY_ADMIN = "/admin/coordination/celerymessage/"
NO_FILTER = "The list has no filter"


@pytest.fixture
def client():
    return signed_in(make_user("root", is_staff=True, is_superuser=True))


def message(*args, state="sent", **columns):
    (row,) = store_messages(state, call=(list(args), columns.pop("kwargs", {})), **columns)
    return row.pk


def listed(client, page, query):
    return {item.row.id for item in client.get(f"/{page}/", {"q": query}).context["rows"]}


def dialog(client, query):
    return client.post("/celery-tasks/confirm-discard", {"matching": query})


def counts(client, page, query):
    """Return the counts other than 0, after checking that a live update has the same ones."""
    facets = client.get(f"/{page}/", {"q": query}).context["facets"]
    shown = {each["key"]: int(each["count"]) for each in facets}
    live = read_snapshot(page, query, now_ms())["agg"]["counts"]
    assert all(live[key] == count for key, count in shown.items() if key), (shown, live)
    return {key: count for key, count in shown.items() if count}


def test_short_text_matches_no_part_of_a_celery_tasks_id(client):
    by_argument = message(4, task_id="aaaa")
    by_id = message("x", task_id="4bcdef-abcdef")
    by_whole_id = message("x", task_id="4")
    by_name = message("x", task_id="bbbb", task="shop.v4")

    for query, keys in {
        "state:waiting 4": {by_argument, by_whole_id, by_name},
        "-4": {by_id},
        "4bcdef-a": {by_id},
        "id:4*": {by_id, by_whole_id},
        "args:4": {by_argument},
        "-args:4": {by_id, by_whole_id, by_name},
    }.items():
        assert listed(client, "celery-tasks", query) == keys, query
        assert set(dialog(client, query).context["selection"].ids) == keys, query
    in_admin = client.get(CELERY_ADMIN, {"q": "args:4"}).context["cl"].result_list
    assert [row.pk for row in in_admin] == [by_argument]


@pytest.mark.cases(ci=0)
def test_short_text_matches_no_part_of_a_django_tasks_id(client, database, name):
    store_tasks("scheduled", 1, id="4bcdef-abcdef")
    (wanted,) = scheduled(name, [4, 5])
    (by_name,) = store_tasks("scheduled", 1, task="shop.v4")

    assert listed(client, "task-results", "4") == {wanted, by_name}
    assert listed(client, "task-results", 'args:"4, 5"') == {wanted}
    assert listed(client, "task-results", 'args:"4, 6"') == set()
    assert listed(client, "task-results", f"args:{wanted}") == set()
    confirmation = client.post("/task-results/confirm-cancel", {"matching": "args:4"})
    assert confirmation.context["selection"].ids == [wanted]


@pytest.mark.cases(ci=0)
def test_the_key_for_arguments_finds_no_masked_value(client, database, name):
    secret = {"password": "hunter2"}
    stored = {"celery-tasks": {message(kwargs=secret)}, "task-results": {*scheduled(name, secret)}}

    for page, keys in stored.items():
        assert listed(client, page, "args:password") == keys
        assert listed(client, page, "args:hunt") == set()
        assert listed(client, page, "-args:hunt") == keys
        assert counts(client, page, "args:hunt") == {}


def test_a_word_with_an_unknown_key_is_text(client):
    locks.save(wanted := locks.record("stock:60"), locks.record("stock:70"))
    message(state="failed")

    assert listed(client, "locks", "stock:60") == {wanted.key}
    assert len(read_snapshot("locks", "stock:60", now_ms())["rows"]) == 1
    assert len(client.get("/locks/", {"q": "stock:60", "format": "json"}).json()["rows"]) == 1
    assert "No such task matches the filter stat:failed" in dialog(client, "stat:failed").text
    ((meant, _url),) = client.get("/celery-tasks/", {"q": "stat:failed"}).context["alternatives"]
    assert meant == "state:failed"
    assert "Unknown filter key" in dialog(client, "-stat:failed").text


@pytest.mark.parametrize("query", ["stock:80", "state:nonsense"])
def test_an_empty_result_does_not_say_that_nothing_is_stored(client, query):
    assert "No locks yet" not in client.get("/locks/", {"q": query}).text


def test_counts_of_recorded_objects_follow_the_filter(client):
    holder = {"holders": [locks.held("ann", 1, left_s=600)]}
    locks.save(locks.record("a1", **holder), locks.record("a2"), locks.record("b", **holder))
    for each in ("a1", "b"):
        counters.record(each, 1, ago_s=600)
        queues.record(each, consuming_paused=True)
    story = transactions.Story
    committed, aborted = story(name="a1").committed(), story(name="b").refused()
    transactions.observe(committed, aborted, transactions.in_doubt())

    assert counts(client, "locks", "state:held name:a*") == {"": 2, "held": 1, "free": 1}
    assert counts(client, "locks", "a2") == {"": 1, "free": 1}
    assert counts(client, "counters", "name:a1") == {"": 1, "still": 1}
    assert counts(client, "queues", "a1") == {"": 1, "paused": 1}
    assert counts(client, "transactions", "-name:b") == {"": 2, "committed": 1, "in_doubt": 1}


@pytest.mark.cases(ci=0)
def test_counts_of_django_tasks_follow_the_filter(client, either):
    for state, task in [("failed", "shop.a"), ("scheduled", "shop.a"), ("failed", "shop.b")]:
        store_tasks(state, 2, task=task, using=either.database)

    for query in ("task:shop.a", "status:failed task:*.a", "shop.a"):
        assert counts(client, "task-results", query) == {"": 4, "failed": 2, "scheduled": 2}, query


@pytest.mark.cases(ci=0)
def test_counts_of_celery_tasks_reach_as_far_as_their_tabs(client, monkeypatch):
    monkeypatch.setattr(windows, "WINDOW_ROWS", 2)
    message(state="retried", queue="bulk", ago_s=60)
    message(queue="bulk", using="bank_a")
    store_messages("succeeded", 3)

    assert counts(client, "celery-tasks", "queue:bulk") == {"": 2, "retried": 1, "waiting": 1}


@pytest.mark.cases(ci=0)
def test_counts_that_are_unknown_are_left_out(client, monkeypatch):
    def time_out(*_args):
        raise QueryTimeoutError

    monkeypatch.setattr(RecordTable, "count_facets", time_out)
    monkeypatch.setattr(task_search, "TOTAL_CHARS_MAX", 1)
    monkeypatch.setattr(message_filter, "BATCH", 1)
    locks.save(locks.record("order-9"))
    store_messages("held", 2, call=(["order-9"], {}))

    for page in ("locks", "celery-tasks"):
        context = client.get(f"/{page}/", {"q": "order-9"}).context
        assert (len(context["rows"]), {each["count"] for each in context["facets"]}) == (1, {""})
        assert set(read_snapshot(page, "order-9", now_ms())["agg"]["counts"].values()) == {None}


@pytest.mark.cases(ci=0)
def test_a_confirmation_states_the_filter_or_that_there_is_none(client):
    key = message("order-7", state="held")
    form = {"action": "discard", "_selected_action": key}
    select_all = form | {"select_across": "1"}

    assert NO_FILTER in dialog(client, "").text
    assert NO_FILTER not in client.post("/celery-tasks/confirm-discard", {"ids": key}).text
    assert NO_FILTER in client.post(f"{CELERY_ADMIN}?o=1", select_all).text
    assert NO_FILTER not in client.post(CELERY_ADMIN, form).text
    page = client.post(f"{CELERY_ADMIN}?state=held&q=order-7", select_all)
    assert "status: held; “order-7”" in page.text


def test_the_admin_does_not_select_all_rows_for_an_unknown_status(client):
    form = {"action": "purge", "_selected_action": queues.record("a").pk, "select_across": "1"}

    page = client.post("/admin/coordination/queuerecord/?standing=pausd", form)

    assert page.status_code == 302
