"""The lists of Celery tasks tell tasks apart and find them, and an action takes what they show."""

import pytest

from coordination.base.admin import task_search, windows
from coordination.celery_outbox.operator import message_filter, row_texts
from coordination.celery_outbox.operator.databases import now_us
from coordination.celery_outbox.stored_failures import StoredFailure
from dashboard.celery_tasks import table
from dashboard.feed.snapshots import read_snapshot
from tests.support.celery_rows import SECOND_US, store_messages
from tests.support.dashboard.task_results import task_operator
from tests.support.dashboard.users import signed_in
from tests.support.databases import ALIASES

pytestmark = pytest.mark.django_db(transaction=True, databases=ALIASES)

LIST = "/celery-tasks/"
ADMIN = "/admin/coordination/celerymessage/"
TRACEBACK = 'Traceback (most recent call last):\n  File "a.py", line 1, in f\nValueError: {}\n'


@pytest.fixture
def client():
    return signed_in(task_operator())


def store(state, *args, **columns):
    (row,) = store_messages(state, call=(list(args), columns.pop("kwargs", {})), **columns)
    return row.pk


def failed(*args, message="no tariff", **columns):
    failure = StoredFailure(TRACEBACK.format(message), is_searched=True)
    return store("failed", *args, error="ValueError", failure=failure, **columns)


def listed(client, query):
    return {item.row.id for item in client.get(LIST, {"q": query}).context["rows"]}


def in_admin(client, **query):
    return {row.pk for row in client.get(ADMIN, query).context["cl"].result_list}


def confirmed(client, query, verb="discard"):
    return set(client.post(f"{LIST}confirm-{verb}", {"matching": query}).context["selection"].ids)


def facets(client):
    return {each["key"]: each["count"] for each in client.get(LIST).context["facets"]}


def in_an_hour():
    return now_us("default") + 3600 * SECOND_US


def test_waiting_scheduled_and_retrying_tasks_are_told_apart(client):
    expected = {
        "waiting": {store("saved"), store("sent", eta_us=1)},
        "scheduled": {store("sent", eta_us=in_an_hour())},
        "retrying": {store("sent", eta_us=in_an_hour(), retries=1)},
    }
    handed_over = store("handed_over", retries=1, queue="bulk")

    for state, keys in expected.items():
        rows = [item.row for item in client.get(LIST, {"q": f"status:{state}"}).context["rows"]]
        assert {(row.id, row.badge["label"]) for row in rows} == {(k, state.title()) for k in keys}
        assert confirmed(client, f"state:{state}") == in_admin(client, state=state) == keys
    assert confirmed(client, "state:sent -state:waiting,retrying") == expected["scheduled"]
    assert listed(client, "state:handed over") == listed(client, "queue:bulk") == {handed_over}
    assert {"": "5", "waiting": "2", "scheduled": "1"}.items() <= facets(client).items()


def test_scheduled_tasks_hide_no_waiting_one_and_falsify_no_count(client, monkeypatch):
    monkeypatch.setattr(windows, "WINDOW_ROWS", 2)
    for module in (windows, table):
        monkeypatch.setattr(module, "COUNT_MAX", 1)
    waiting = store("sent", ago_s=60)
    store_messages("sent", 4, eta_us=in_an_hour(), due_us=in_an_hour())
    store("sent", retries=1, due_us=in_an_hour())

    assert listed(client, "state:waiting") == {waiting}
    assert (facets(client)["scheduled"], facets(client)["retrying"]) == ("3", "")


def test_an_old_failed_task_is_found_and_is_all_that_an_action_takes(client, monkeypatch):
    monkeypatch.setattr(windows, "WINDOW_ROWS", 3)
    wanted = failed("order-4711", ago_s=900, task_id="first-0123456789")
    other = failed("order-4712", ago_s=900, message="no stock", task_id="a4711", queue="bulk")
    store_messages("succeeded", 5, task="shop.ship")

    for query in ("ORDER-4711", "4711", "tariff", "23456789", "id:first-*", "send -order-4712"):
        assert listed(client, query) == confirmed(client, query, "resend") == {wanted}, query
    assert listed(client, "queue:bulk") == confirmed(client, "queue_name:bulk") == {other}
    exported = client.get(LIST, {"q": "order-4711", "format": "json"}).json()["rows"]
    assert [row["id"] for row in exported] == [wanted]

    assert in_admin(client, q="order-4711") == {wanted}
    form = {"action": "send_again", "_selected_action": wanted, "select_across": "1"}
    assert client.post(f"{ADMIN}?q=order-4711", form).context["selection"].ids == [wanted]
    for address in (LIST, ADMIN):
        page = client.get(address, {"q": "tariff"}).text
        for shown in ("first-0123456789<", "order-4711&quot;<", "ValueError: no tariff<"):
            assert shown in page


def test_no_list_shows_or_finds_a_hidden_value(client):
    key = failed(
        "4111-1111",
        kwargs={"password": "hunter2", "to": "ann"},
        headers={"argsrepr": "(<card>,)"},
        message="token=s3cr3tvalue",
    )

    feed = read_snapshot("celery-tasks", "ann", 0)
    assert [row["id"] for row in feed["rows"]] == [key]
    shown = f"{feed} {client.get(LIST).text} {client.get(ADMIN).text}"
    for hidden in ("4111-1111", "hunter2", "s3cr3tvalue"):
        assert hidden not in shown
        assert listed(client, hidden) == in_admin(client, q=hidden) == set()
        assert listed(client, f"-{hidden}") == {key}


def test_a_search_reads_a_bounded_amount_and_says_what_it_left_out(client, monkeypatch):
    large = store("held", "order-1", "x" * row_texts.VALUE_BYTES_MAX)
    small = failed("order-2", ago_s=60)
    backlog = store("sent", "order-3")

    assert row_texts.read_texts([large], using="default")[large].size == 0
    assert "unreadable or too long" in client.get(LIST).text
    assert listed(client, "order-") == {small, backlog}
    assert "arguments of 1 task were not searched" in client.get(LIST, {"q": "order-"}).text

    monkeypatch.setattr(task_search, "TOTAL_CHARS_MAX", 1)
    monkeypatch.setattr(message_filter, "BATCH", 1)
    assert listed(client, "order-") == confirmed(client, "order-") == {small}
    assert listed(client, "shop.send") == {large, small, backlog}
    dialog = client.post(f"{LIST}confirm-discard", {"matching": "order-"})
    assert "Only the newest tasks were searched" in dialog.text
    assert client.get(LIST, {"q": "order-", "format": "csv"}).status_code == 400


def test_no_action_runs_on_a_filter_that_was_not_understood(client):
    key = store("held", queue="bulk")

    dialog = client.post(f"{LIST}confirm-discard", {"matching": "-routing_key:bulk"})
    assert "queue_name/queue" in dialog.text
    form = {"action": "discard", "_selected_action": key, "select_across": "1"}
    assert client.post(f"{ADMIN}?state=faild", form).status_code == 302
    assert key not in dialog.text


def test_the_top_search_and_a_tasks_short_name_lead_to_the_list(client, settings):
    settings.COORDINATION = settings.COORDINATION | {"CELERY_OUTBOX": ["shop.*"]}
    row_id = failed("order-4711")

    assert client.get("/find", {"q": "order-4711"}).url.startswith(f"{LIST}?q=")
    ((suggestion, _url),) = client.get(LIST, {"q": "task:send"}).context["alternatives"]
    assert listed(client, suggestion) == {row_id}
