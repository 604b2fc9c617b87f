"""The dialogs, exports and results of actions on dead letters and selected messages."""

import json
import re
import secrets
from concurrent.futures import ThreadPoolExecutor
from decimal import Decimal
from http import HTTPStatus

import pytest
from django.db import transaction

from coordination import queue
from coordination.queues.bulk import runner
from coordination.queues.bulk.tables import BulkAction, BulkState
from coordination.queues.observe.records import QueueRecord
from dashboard.database import QueryTimeoutError
from dashboard.format.links import queue_url
from dashboard.queues import message_export
from tests.support.dashboard.freshness import stop_observer
from tests.support.dashboard.page_content import ERROR_BANNER
from tests.support.dashboard.queue_dialogs import dialog, url
from tests.support.dashboard.queues import queue_operator, record, sweep, with_dead_letters
from tests.support.dashboard.users import make_user, signed_in, viewer
from tests.support.databases import ALIASES
from tests.support.queues import stores
from tests.support.waiting import until

rabbitmq_queues = stores.rabbitmq_queues
pytestmark = pytest.mark.django_db(transaction=True, databases=ALIASES)


@pytest.mark.cases(ci=0)
@pytest.mark.parametrize("verb", ["redrive", "move", "purge"])
@pytest.mark.parametrize(("suffix", "scope"), [("", "dead_letters"), (".dlq", "held_dead_letters")])
def test_no_page_shows_dead_letters_that_an_action_removed(verb, suffix, scope):
    q, _ = with_dead_letters(5, ready=3)
    stop_observer()
    client = signed_in(queue_operator())
    text, form = dialog(client, q, suffix, verb=verb, scope=scope)
    assert f"{verb.capitalize()} 5 dead letters" in text
    assert ("Export 5 messages" in text) == (verb == "purge")
    page = client.post(url(q, "apply", suffix), form | {"to": f"{q.name}:to"}, follow=True)
    assert re.search(r"(Redrove|Moved|Purged) 5 dead letters\.", page.text)
    data = page.context["data"]
    assert (data["dead_letters"]["count"], page.context["groups"]) == (0, [])
    assert [each["done"] for each in data["sweeps"]] == [5]
    ready = 8 if verb == "redrive" else 3
    assert (q.stats().ready, q.stats().dead) == (ready, 0)
    lengths = QueueRecord.objects.order_by("name").values_list("ready", "dead")
    assert list(lengths) == [(ready, 0), (0, 0)]


def test_a_background_operation_updates_the_record_when_it_ends():
    q, _ = with_dead_letters(1, ready=3)
    row = QueueRecord.objects.get(name=q.name)
    sweep(row, BulkAction.PURGE, BulkState.RUNNING, done=0, at_most=3, due_at=row.event_at)
    runner.advance_all()
    assert QueueRecord.objects.get(name=q.name).ready == 0


@pytest.mark.cases(ci=0)
def test_selected_dead_letters_have_a_result_and_leave_the_table():
    q, (purged, gone, kept) = with_dead_letters(3)
    client = signed_in(queue_operator())
    text, form = dialog(client, q, verb="purge", scope="dead_letters", ids=f"{purged} {gone}")
    assert "Purge 2 selected dead letters" in text
    q.redrive(only=gone)
    page = client.post(url(q, "apply"), form, follow=True)
    assert "Purged 1 dead letter. 1 message was no longer waiting" in page.text
    assert [(each["id"], each["badge"][2]) for each in page.context["outcomes"]] == [
        (purged, "ok"),
        (gone, "wait"),
    ]
    reloaded = client.get(queue_url("redis", q.name)).context
    assert reloaded["outcomes"] == []
    assert [(each["count"], kept in each["example_url"]) for each in reloaded["groups"]] == [
        (1, True)
    ]
    assert (q.stats().ready, q.stats().dead) == (1, 1)


@pytest.mark.cases(ci=0)
def test_the_export_has_whole_bodies_and_headers(monkeypatch):
    q, _ = with_dead_letters(1)
    body = {"text": "ü" * 30_000, "amount": Decimal("1.10")}
    q.publish("reserved")
    (taken,) = q.reserve()
    id_ = q.publish(body, headers={"trace": "t-1"})
    _, form = dialog(signed_in(queue_operator()), q, verb="purge", scope="messages")
    q.publish("later")
    client = signed_in(viewer())
    response = client.post(url(q, "export"), form)
    assert response["Content-Disposition"].startswith("attachment")
    content = json.loads(response.content)
    assert [(each["id"], each["body"], each["headers"]) for each in content["messages"]] == [
        (id_, body | {"amount": "1.10"}, {"trace": "t-1"})
    ]
    assert [each["id"] for each in content["in_flight"]] == [taken.id]
    monkeypatch.setattr(message_export, "EXPORT_MIB_MAX", 0)
    assert "Nothing was exported" in client.post(url(q, "export"), form, follow=True).text


@pytest.mark.cases(ci=0)
def test_a_purge_is_refused_after_a_late_commit():
    q = queue(f"late:{secrets.token_hex(5)}", using="database")
    q.publish("first")
    record(q.name, store="database", ready=2)
    client = signed_in(queue_operator())
    with ThreadPoolExecutor(1) as other, transaction.atomic():
        q.publish("late")
        other.submit(q.publish, "shown").result()
        _, form = dialog(client, q, verb="purge", scope="messages")
    for change in ({}, {"previewed": "invalid"}):
        page = client.post(url(q, "apply"), form | change, follow=True)
        assert q.stats().ready == 3
        assert "were not counted" in page.text
    _, form = dialog(client, q, verb="purge", scope="messages")
    assert "Purged 3 " in client.post(url(q, "apply"), form, follow=True).text


@pytest.mark.cases(ci=0)
def test_invalid_requests_change_nothing():
    q, _ = with_dead_letters(2, ready=1)
    client = signed_in(queue_operator())
    _, form = dialog(client, q, verb="purge", scope="dead_letters")
    for change in (
        {"ids": " "},
        {"confirm": "3"},
        {"reason": ""},
        {"op": "../"},
        {"ids": "a\0"},
        {"shown": "0", "confirm": "0"},
        {"verb": "redrive", "scope": "messages"},
        {"verb": "move", "to": ""},
    ):
        assert ERROR_BANNER in client.post(url(q, "apply"), form | change, follow=True).text, change
    for change in ({"scope": ""}, {"verb": "drop"}):
        assert client.post(url(q, "apply"), form | change).status_code == HTTPStatus.BAD_REQUEST
    mover = signed_in(
        make_user(
            "pia",
            "view_transactionrecord",
            "pause_queue",
            "redrive_queue",
            "move_message",
            "control_bulk_operation",
        )
    )
    assert mover.post(url(q, "apply"), form).status_code == HTTPStatus.FORBIDDEN
    redrive = form | {"verb": "redrive"}
    assert signed_in(viewer()).post(url(q, "apply"), redrive).status_code == HTTPStatus.FORBIDDEN
    stranger = signed_in(make_user("nobody"))
    assert stranger.post(url(q, "export"), form).status_code == HTTPStatus.FORBIDDEN
    assert (q.stats().ready, q.stats().dead) == (1, 2)


def test_a_store_that_cannot_export_says_so(rabbitmq_queues):
    q = queue(f"page:{secrets.token_hex(5)}", using=rabbitmq_queues)
    q.publish("x")
    until(lambda: q.stats().ready == 1, "the queue has its length")
    text, _ = dialog(signed_in(queue_operator()), q, verb="purge", scope="messages")
    assert "Purge 1 ready message" in text
    assert "so they cannot be exported" in text
    assert 'id="bulk-export"' not in text


@pytest.mark.cases(ci=0)
@pytest.mark.parametrize(
    ("address", "query"),
    [
        ("/queues/redis/a", "dashboard.queues.detail_queries.queue_detail"),
        ("/caches/a/", "dashboard.caches.queries.all_caches"),
        ("/caches/", "dashboard.caches.queries.all_caches"),
    ],
)
def test_a_query_timeout_is_not_reported_as_a_missing_object(address, query, monkeypatch):
    def time_out(*_):
        raise QueryTimeoutError

    monkeypatch.setattr(query, time_out)
    response = signed_in(viewer()).get(address)
    assert response.status_code == HTTPStatus.SERVICE_UNAVAILABLE
    assert "The database did not answer" in response.text


def test_the_queue_list_is_sorted_filtered_by_time_and_exported():
    record("old", ready=1, oldest_s=90, event_at=None)
    record("new", ready=7, oldest_s=1)
    record("empty")
    client = signed_in(viewer())
    for query, names in (
        ({"sort": "-oldest"}, ["old", "new", "empty"]),
        ({"sort": "ready"}, ["empty", "old", "new"]),
        ({"sort": "-name", "q": "since:1h"}, ["new", "empty"]),
    ):
        rows = client.get("/queues/", query | {"format": "json"}).json()["rows"]
        assert [each["name"] for each in rows] == names
