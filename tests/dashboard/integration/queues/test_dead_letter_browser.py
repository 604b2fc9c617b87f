"""The browser of dead letters reads the store itself, so none of these tests has an observer."""

import gzip
import json
import secrets
from functools import partial

import amqp
import pytest

from coordination import queue
from coordination.base.admin import windows
from coordination.queues import operations, selection
from coordination.queues.bulk import runner
from coordination.queues.bulk.tables import QueueSweep
from coordination.queues.stores import sql_store
from coordination.queues.stores.rabbitmq import topology
from coordination.queues.stores.result_codes import LEASE_EXPIRED_ERROR
from coordination.security.audit.tables import AuditEntry
from dashboard.format.links import message_url, queue_url
from dashboard.lists import pagination
from dashboard.queues import message_export
from tests.support.connections import frozen_redis
from tests.support.connections.rabbitmq_node import Node
from tests.support.dashboard.queue_dialogs import REASON, dialog, url
from tests.support.dashboard.queues import queue_operator
from tests.support.dashboard.users import signed_in, viewer
from tests.support.databases import ALIASES
from tests.support.queues import stores
from tests.support.queues.encryption import use_keys
from tests.support.waiting import until

redis_queues, postgresql_queues = stores.redis_queues, stores.postgresql_queues
sqlite_queues, rabbitmq_queues = stores.sqlite_queues, stores.rabbitmq_queues
freeze_redis = frozen_redis.freeze_redis
pytestmark = pytest.mark.django_db(transaction=True, databases=ALIASES)

NUMBERED = ["redis_queues", "postgresql_queues", "sqlite_queues"]
on_every_store = pytest.mark.parametrize(
    "q", [*NUMBERED, "clustered", "rabbitmq_queues"], indirect=True
)


@pytest.fixture
def q(request, settings, monkeypatch):
    """Return an encrypted queue. Pages and steps are short, and a request runs only one step."""
    using = request.getfixturevalue(getattr(request, "param", "redis_queues"))
    use_keys(settings, "k1")
    monkeypatch.setattr(pagination, "PAGE_ROWS", 3)
    monkeypatch.setattr(sql_store, "SCAN_PAGE_SIZE", 3)
    monkeypatch.setattr(runner, "STEP_SIZE", 2)
    monkeypatch.setattr(operations, "start_bulk", partial(operations.start_bulk, within_s=0))
    return queue(f"browse:{secrets.token_hex(5)}", using=using)


@pytest.fixture
def client():
    return signed_in(queue_operator())


def fail(q, *errors, body="x"):
    ids, length = [], q.stats().dead + len(errors)
    for error in errors:
        ids.append(q.publish(body))
        q.reject(q.reserve(wait=30), error=error)
    until(lambda: q.stats().dead == length)
    return ids


def browse(client, q, text=""):
    return client.get(queue_url(q.store.alias, q.name, route="dead-letters"), {"q": text}).context


def listed(page):
    return [each["row"].id for each in page["rows"]]


def finish():
    while runner.advance_all():
        pass


@pytest.mark.cases(ci=0)
@on_every_store
def test_dead_letters_are_paged_grouped_and_searched(client, q):
    (rare,) = fail(q, "Refused: password=hunter2", body={"order": "A-77", "token": "hunter3"})
    assert listed(browse(client, q)) == [rare]
    common = fail(q, *(f"Timeout: order {n}" for n in range(4)))
    first = browse(client, q)
    second = client.get(first["older"]).context
    assert listed(first) + listed(second) == [*reversed(common), rare]
    assert [(each["pattern"], each["count"]) for each in first["groups"]] == [
        ("Timeout: order #", 4),
        ("Refused: password=[redacted]", 1),
    ]
    assert listed(client.get(first["groups"][1]["url"]).context) == [rare]
    for text in ("refused", "-timeout since:1h", "body:a-77", rare):
        assert listed(browse(client, q, text)) == [rare], text
    for text in ("hunter2", "body:hunter3", "until:1h", "source:other", rare[:-1]):
        assert listed(browse(client, q, text)) == [], text
    page = client.get(first["groups"][1]["example_url"]).text
    assert "A-77" in page
    assert "hunter" not in page


@pytest.mark.cases(ci=0)
@pytest.mark.parametrize("q", NUMBERED, indirect=True)
def test_a_long_queue_shows_its_newest_dead_letters_and_says_so(client, q, monkeypatch):
    monkeypatch.setattr(windows, "WINDOW_ROWS", 2)
    oldest, middle, newest = fail(q, "Timeout", "Timeout", "Timeout")
    page = browse(client, q)
    assert listed(page) == [newest, middle]
    assert "2 newest of 3" in page["window"]["notice"]
    assert "2 newest of 3" in client.get(url(q, "errors")).text
    assert listed(browse(client, q, oldest)) == [oldest]

    wider = client.get(page["window"]["wider"]).context
    assert listed(wider) == [newest, middle, oldest]
    assert wider["window"] is None
    text, _ = dialog(client, q, verb="purge", scope="dead_letters", matching="timeout")
    assert "Purge 3 dead letters" in text


@pytest.mark.cases(ci=0)
@pytest.mark.parametrize("q", ["rabbitmq_queues"], indirect=True)
def test_purge_by_body_spares_another_message_with_the_same_id(client, q, servers, rabbitmq_url):
    q.stats()
    for body in "paid", "shipped":
        with Node(servers, rabbitmq_url).client() as channel:
            message = amqp.Message(body, message_id="order-7")
            channel.basic_publish(message, routing_key=topology.queue_name(q.name))
        q.reject(q.reserve(wait=30))
    until(lambda: q.stats().dead == 2)

    text, form = dialog(client, q, verb="purge", scope="dead_letters", matching="body:paid")
    assert "Purge 1 dead letter" in text
    client.post(url(q, "apply"), form)
    finish()

    (kept,) = queue(f"{q.name}.dlq", using=q.store.alias).reserve(wait=30)
    assert kept.body == "shipped"


@pytest.mark.cases(ci=0)
@on_every_store
@pytest.mark.parametrize("verb", ["redrive", "purge"])
def test_an_action_covers_what_matched_when_its_dialog_opened(client, q, verb):
    ids = fail(q, "Timeout 1", "Refused", "Timeout 2", "Refused", "Timeout 3")
    text, form = dialog(client, q, verb=verb, scope="dead_letters", matching='"timeout"')
    assert f"{verb.capitalize()} 3 dead letters" in text
    assert "Timeout #" in text
    later = fail(q, "Timeout 4")
    exported = client.post(url(q, "export"), form).json()["messages"]
    assert {each["id"] for each in exported} == set(ids[::2])
    assert signed_in(viewer()).post(url(q, "apply"), form).status_code == 403
    client.post(url(q, "apply"), form)
    row = operations.stop_bulk(QueueSweep.objects.get().op, actor="quinn")
    assert runner.resume(row.op)
    finish()
    until(lambda: (q.stats().dead, q.stats().ready) == (3, 3 if verb == "redrive" else 0))
    assert set(listed(browse(client, q))) == {*ids[1::2], *later}
    end = AuditEntry.objects.get(action="finish_bulk")
    assert (end.after["messages"], end.reason) == (3, REASON)
    assert AuditEntry.objects.filter(before__filter__contains='"timeout"').exists()
    assert QueueSweep.objects.get().chosen is None


@pytest.mark.cases(ci=0)
@pytest.mark.parametrize("q", NUMBERED, indirect=True)
def test_a_message_that_fails_again_during_a_purge_is_kept(client, q):
    *_, again = fail(q, "Timeout", "Timeout", "Timeout")
    _, form = dialog(client, q, verb="purge", scope="dead_letters", matching="")
    client.post(url(q, "apply"), form)
    q.redrive(only=again)
    q.reject(q.reserve(), error="Timeout")
    finish()
    assert listed(browse(client, q)) == [again]


@pytest.mark.cases(ci=1)
@pytest.mark.parametrize("q", NUMBERED, indirect=True)
def test_a_move_to_a_nearly_full_queue_skips_no_message(client, q):
    ids, to = (
        fail(q, "Timeout", "Timeout"),
        queue(f"{q.name}:to", using=q.store.alias, max_length=1),
    )
    assert to.stats().held == 0
    _, form = dialog(client, q, verb="move", scope="dead_letters", matching="")
    client.post(url(q, "apply"), form | {"to": to.name})
    for id_ in ids:
        (moved,) = to.reserve()
        assert moved.id == id_
        moved.ack()
        finish()


@pytest.mark.cases(ci=0)
def test_a_damaged_or_outdated_form_never_covers_the_whole_queue(client, q):
    gone, _ = fail(q, "Timeout", "Refused")
    _, form = dialog(client, q, verb="purge", scope="dead_letters", matching="timeout")
    q.redrive(only=gone)
    for change in ({}, {"verb": "redrive"}, {"previewed": ""}, {"previewed": "x"}):
        assert client.post(url(q, "apply"), form | change, follow=True).status_code == 200
    assert "unclosed" in dialog(client, q, verb="purge", scope="dead_letters", matching='"')[0]
    assert q.stats().dead == 1


@pytest.mark.cases(ci=0)
def test_a_dead_letter_without_a_record_has_a_page_and_can_be_requeued(client, q):
    (id_,) = fail(q, LEASE_EXPIRED_ERROR)
    page = client.get(browse(client, q, "lease")["rows"][0]["url"]).text
    assert "lease expired" in page
    assert LEASE_EXPIRED_ERROR not in page
    form = {"queue": f"{q.name}.dlq", "reason": REASON}
    address = message_url("redis", id_, route="message-requeue")
    assert "Requeued" in client.post(address, form, follow=True).text


def test_an_unknown_queue_is_not_found_and_not_created(client, q):
    for address in (f"redis/{q.name}", "nowhere/a", "redis/%00", "redis/"):
        assert client.get(f"/dead-letters/{address}").status_code == 404
    assert client.get(message_url("redis", "a", queue=q.name)).status_code == 404
    assert q.name not in q.store.names()


@pytest.mark.cases(ci=0)
def test_an_invalid_filter_and_an_outage_are_explained(client, q, freeze_redis):
    fail(q, "Timeout")
    assert "unclosed" in browse(client, q, '"')["error"]
    freeze_redis()
    assert client.get(queue_url("redis", q.name, route="dead-letters")).status_code == 503


def test_the_limits_are_reported_as_they_apply(client, q, monkeypatch):
    fail(q, "a", "b", "c", body="x" * 10_000)
    monkeypatch.setattr(message_export, "EXPORT_MIB_MAX", 0.01)
    packed = client.post(url(q, "export"), {"scope": "dead_letters"}).content
    assert len(json.loads(gzip.decompress(packed))["messages"]) == 3
    monkeypatch.setattr(selection, "SCAN_MAX", 2)
    assert browse(client, q)["unlisted"] == 1
    text, form = dialog(client, q, verb="purge", scope="dead_letters")
    assert "cannot be exported" in text
    assert client.post(url(q, "export"), form).status_code == 303


@pytest.mark.cases(ci=0)
@pytest.mark.parametrize("q", ["rabbitmq_queues"], indirect=True)
def test_browsing_does_not_use_up_the_brokers_delivery_limit(q, monkeypatch):
    monkeypatch.setattr(topology, "DELIVERIES_MAX", 4)
    monkeypatch.setattr(topology, "REPUBLISH_AFTER_DELIVERIES", 2)
    fail(q, "Timeout")
    holder = queue(f"{q.name}.dlq", using=q.store.alias).declared
    (first,) = q.store.scan(holder)
    for _ in range(6):
        assert list(q.store.scan(holder)) == [first]


@pytest.mark.cases(ci=0)
@pytest.mark.parametrize("q", ["rabbitmq_queues"], indirect=True)
def test_another_viewer_neither_shortens_an_export_nor_ends_a_purge(client, q):
    fail(q, "Timeout", "Timeout", "Timeout")
    holder = queue(f"{q.name}.dlq", using=q.store.alias).declared
    _, form = dialog(client, q, verb="purge", scope="dead_letters", matching="")
    with q.store._bulk._reader(holder) as read:
        list(read(1))
        export_status = client.post(url(q, "export"), form).status_code
    until(lambda: q.stats().dead == 3)
    client.post(url(q, "apply"), form)
    with q.store._bulk._reader(holder) as read:
        list(read(1))
        finish()

    assert (export_status, QueueSweep.objects.get().state) == (303, "running")
    until(lambda: finish() or QueueSweep.objects.get().done == 3)


@pytest.mark.parametrize("q", ["rabbitmq_queues"], indirect=True)
def test_a_viewer_cannot_withhold_a_work_queue_from_its_consumers(client, q):
    work = queue(f"{q.name}:work", using=q.store.alias, dead_letter=None)
    work.publish("x")

    assert client.get(queue_url(q.store.alias, work.name, route="dead-letters")).status_code == 404
