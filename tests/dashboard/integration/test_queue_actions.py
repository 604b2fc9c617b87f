"""Actions on queues and messages from the dashboard, on a real Redis and PostgreSQL."""

import secrets
from collections.abc import Callable
from http import HTTPStatus

import pytest
from django.test import Client

from coordination import queue
from coordination.base.admin.error_messages import NOTHING_DONE, UNKNOWN
from coordination.queues import operations
from coordination.queues.api import Queue
from coordination.queues.bulk import runner
from coordination.queues.bulk.steps import STEP_SIZE
from coordination.queues.bulk.tables import BulkAction, BulkState, QueueSweep
from dashboard.format.links import message_url, queue_url
from dashboard.limits import MESSAGE_ROWS
from tests.support.connections import frozen_redis
from tests.support.dashboard.page_content import ERROR_BANNER
from tests.support.dashboard.queues import message, queue_operator, record
from tests.support.dashboard.users import make_user, signed_in
from tests.support.databases import ALIASES

freeze_redis = frozen_redis.freeze_redis

pytestmark = [
    pytest.mark.django_db(transaction=True, databases=ALIASES),
    pytest.mark.usefixtures("emptied"),
]

REASON = "the address book was empty, ticket 4410"


@pytest.fixture
def q() -> Queue:
    made = queue(f"page:{secrets.token_hex(5)}", using="redis")
    record(made.name)
    return made


def form(**fields: object) -> dict[str, object]:
    return {"op": secrets.token_hex(12), "reason": REASON} | fields


def counted(number: int, **fields: object) -> dict[str, object]:
    """Return the form data of an action that affects `number` messages."""
    return form(shown=number, confirm=str(number)[-6:], **fields)


def to(of: Queue, action: str) -> str:
    return queue_url(of.store.alias, of.name, route=f"queue-{action}")


def said(client: Client, address: str, fields: dict[str, object]) -> str:
    return client.post(address, fields, follow=True).content.decode()


def bury(of: Queue, number: int) -> None:
    of.publish_many(range(number))
    for each in of.reserve(batch=number):
        each.reject(error="550 no such user")


ACTIONS = ("pause", "resume", "redrive", "move", "purge", "go-on", "stop")


@pytest.mark.cases(ci=0)
def test_no_action_without_post_permission_or_csrf(q: Queue) -> None:
    bury(q, 1)
    q.publish("x")
    reader = signed_in(make_user("vera", "view_transactionrecord", "resolve_transaction"))
    strict = Client(enforce_csrf_checks=True)
    strict.force_login(queue_operator())
    for action in ACTIONS:
        address, fields = to(q, action), counted(1, consuming="1", to="elsewhere")
        assert Client().post(address).status_code == HTTPStatus.FOUND
        assert reader.get(address).status_code == HTTPStatus.METHOD_NOT_ALLOWED
        assert reader.post(address, fields).status_code == HTTPStatus.FORBIDDEN
        assert strict.post(address, fields).status_code == HTTPStatus.FORBIDDEN
    stats = q.stats()
    assert (stats.ready, stats.dead, stats.consuming_paused) == (1, 1, False)
    assert not QueueSweep.objects.exists()


def test_pause_and_purge_need_separate_permissions(q: Queue) -> None:
    q.publish("x")
    record(q.name, ready=1)
    pauser = signed_in(
        make_user(
            "pia",
            "view_transactionrecord",
            "pause_queue",
            "redrive_queue",
            "move_message",
            "control_bulk_operation",
        )
    )
    page = pauser.get(queue_url("redis", q.name)).content.decode()
    assert 'id="pause-submit"' in page
    assert "You need the permission coordination.purge_queue" in page
    assert pauser.post(to(q, "purge"), counted(1)).status_code == HTTPStatus.FORBIDDEN
    assert q.stats().ready == 1


@pytest.mark.cases(ci=0)
def test_a_queue_is_paused_as_asked_and_resumed(q: Queue) -> None:
    client = signed_in(queue_operator())
    assert "Paused consuming" in said(client, to(q, "pause"), form(consuming="1"))
    assert "already paused" in said(client, to(q, "pause"), form(consuming="1"))
    stats = q.stats()
    assert (stats.publishing_paused, stats.consuming_paused) == (False, True)
    assert "Resumed" in said(client, to(q, "resume"), form())
    assert "was not paused" in said(client, to(q, "resume"), form())
    assert ERROR_BANNER in said(client, to(q, "pause"), form())
    assert not q.stats().consuming_paused


@pytest.mark.cases(ci=0)
@pytest.mark.parametrize(
    ("change", "told"),
    [
        ({"confirm": "3"}, "Type 4 to confirm."),
        ({"confirm": ""}, "Type 4 to confirm."),
        ({"reason": "short"}, "10 to 500 characters"),
        ({"shown": "0", "confirm": "0"}, "at_most"),
        ({"shown": "all", "confirm": "0"}, "at_most"),
        ({"op": "../../etc"}, ERROR_BANNER),
    ],
)
def test_an_invalid_purge_deletes_nothing(q: Queue, change: dict[str, object], told: str) -> None:
    q.publish_many(range(4))
    text = said(signed_in(queue_operator()), to(q, "purge"), counted(4) | change)
    assert told in text
    assert q.stats().ready == 4
    assert not QueueSweep.objects.exists()


@pytest.mark.cases(ci=0)
def test_a_purge_is_limited_to_the_displayed_count_and_is_idempotent(
    q: Queue,
) -> None:
    q.publish_many(range(5))
    client, fields = signed_in(queue_operator()), counted(3)
    assert "Purged 3 messages. Newer messages were not affected." in said(
        client, to(q, "purge"), fields
    )
    assert "Purged 3 messages. Newer messages were not affected." in said(
        client, to(q, "purge"), fields
    )
    assert q.stats().ready == 2
    row = QueueSweep.objects.get()
    assert (row.actor, row.reason, row.state) == ("quinn", REASON, BulkState.DONE)


@pytest.mark.cases(ci=0)
def test_dead_letters_are_redriven_and_messages_moved(q: Queue) -> None:
    bury(q, 4)
    client = signed_in(queue_operator())
    assert "Redrove 4 dead letters." in said(client, to(q, "redrive"), form(shown=4))
    other = f"{q.name}:to"
    assert "Moved 4 messages." in said(client, to(q, "move"), counted(4, to=other))
    assert (q.stats().held, q.stats().dead) == (0, 0)
    assert queue(other, using="redis").stats().ready == 4
    q.publish("x")
    assert "already" in said(client, to(q, "move"), counted(1, to=q.name))
    assert "name" in said(client, to(q, "move"), counted(1, to=""))


@pytest.mark.cases(ci=0)
def test_a_large_purge_can_be_stopped_and_resumed_from_the_page(q: Queue) -> None:
    q.publish_many(range(3 * STEP_SIZE))
    expected = operations.BulkRequest(
        op=secrets.token_hex(12),
        verb=BulkAction.PURGE,
        place=operations.QueueRef(store="redis", name=q.name),
        at_most=3 * STEP_SIZE,
    )
    operations.start_bulk(expected, actor="quinn", reason=REASON, within_s=0)
    client = signed_in(queue_operator())
    page = client.get(queue_url("redis", q.name))
    (shown,) = page.context["data"]["sweeps"]
    assert (shown["state"], shown["done"], shown["at_most"]) == (
        "running",
        STEP_SIZE,
        3 * STEP_SIZE,
    )
    assert "Stopped: 200 of at most 600 purged" in said(client, to(q, "stop"), {"op": expected.op})
    runner.advance_all()
    assert q.stats().ready == 2 * STEP_SIZE
    assert "Purged 600 messages." in said(client, to(q, "go-on"), {"op": expected.op})
    assert q.stats().ready == 0
    assert "unknown-1" in said(client, to(q, "stop"), {"op": "unknown-1"})


@pytest.mark.cases(ci=0)
def test_one_message_can_be_requeued_moved_or_discarded(q: Queue) -> None:
    bury(q, 3)
    letters = queue(f"{q.name}.dlq", using="redis")
    row = record(letters.name)
    client = signed_in(queue_operator())
    first, second, third = (each.id for each in letters.peek(3))
    for id_ in (first, second, third):
        message(row, "waiting", message=id_, source=q.name)

    def act(id_: str, action: str, **fields: object) -> str:
        address = message_url("redis", id_, route=f"message-{action}")
        return said(client, address, form(queue=letters.name, **fields))

    assert f"Requeued to {q.name}" in act(first, "requeue")
    assert "nothing was done" in act(first, "requeue")
    assert "10 to 500 characters" in act(second, "discard", reason="no")
    assert "The message was deleted from" in act(second, "discard")
    assert "Moved to" in act(third, "transfer", to=f"{q.name}:to")
    assert (letters.stats().held, q.stats().ready) == (0, 1)
    assert queue(f"{q.name}:to", using="redis").stats().ready == 1


def test_a_message_action_needs_its_permission_and_the_displayed_queue(q: Queue) -> None:
    id_ = q.publish("x")
    message(record(q.name), "waiting", message=id_)
    pauser = signed_in(
        make_user(
            "pia",
            "view_transactionrecord",
            "pause_queue",
            "redrive_queue",
            "move_message",
            "control_bulk_operation",
        )
    )
    discard = message_url("redis", id_, route="message-discard")
    assert pauser.post(discard, form(queue=q.name)).status_code == HTTPStatus.FORBIDDEN
    client = signed_in(queue_operator())
    for elsewhere in ("", "another"):
        found = client.post(discard, form(queue=elsewhere))
        assert found.status_code == HTTPStatus.NOT_FOUND
    assert q.stats().ready == 1


@pytest.mark.cases(ci=0)
@pytest.mark.parametrize("action", ["pause", "redrive", "purge"])
def test_an_unresponsive_store_shows_an_error_and_no_success(
    q: Queue, action: str, freeze_redis: Callable[[], None]
) -> None:
    bury(q, 1)
    q.publish("x")
    client = signed_in(queue_operator())
    freeze_redis()
    text = said(client, to(q, action), counted(1, consuming="1"))
    assert 'data-s="bad" role="status"' in text
    assert NOTHING_DONE in text or UNKNOWN in text
    for claim in ("Paused consuming", "redriven.", "purged."):
        assert claim not in text


def test_an_unconfigured_store_shows_an_error() -> None:
    record("a", store="elsewhere", ready=3)
    address = queue_url("elsewhere", "a", route="queue-purge")
    text = said(signed_in(queue_operator()), address, counted(3))
    assert "elsewhere" in text
    assert NOTHING_DONE in text


@pytest.mark.cases(ci=0)
def test_the_queue_page_limits_the_number_of_messages(q: Queue) -> None:
    row = record(q.name, ready=MESSAGE_ROWS + 9)
    for _ in range(MESSAGE_ROWS + 9):
        message(row, "waiting")
    page = signed_in(queue_operator()).get(queue_url("redis", q.name))
    assert len(page.context["data"]["latest"]) == MESSAGE_ROWS
