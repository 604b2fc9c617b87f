"""Queues in the Django admin are read-only, and actions go through the store with a reason."""

import secrets
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from typing import Any

import pytest
from django.db import transaction
from django.test import Client
from django.urls import reverse

from coordination import queue
from coordination.queues.api import Queue
from coordination.queues.bulk.tables import BulkAction, BulkState, QueueSweep
from coordination.queues.observe.records import QueueRecord
from tests.support.admin_forms import submit_confirmation
from tests.support.connections import frozen_redis
from tests.support.dashboard.queues import (
    letter,
    message,
    queue_operator,
    record,
    sweep,
)
from tests.support.dashboard.users import make_user, signed_in
from tests.support.databases import ALIASES

freeze_redis = frozen_redis.freeze_redis

pytestmark = [
    pytest.mark.django_db(transaction=True, databases=ALIASES),
    pytest.mark.usefixtures("emptied"),
]
LIST = "admin:coordination_queuerecord_changelist"
MESSAGES = "admin:coordination_messagerecord_changelist"
REASON = "the address book was empty, ticket 4410"


@pytest.fixture
def q() -> Queue:
    return queue(f"admin:{secrets.token_hex(5)}", using="redis")


def dead_letter(of: Queue, number: int) -> list[str]:
    ids = of.publish_many(range(number))
    for each in of.reserve(batch=number):
        each.reject(error="550 no such user")
    return ids


def act(by: Client, page: str, action: str, pk: object, **fields: Any) -> str:
    data = {"action": action, "_selected_action": pk, **fields}
    return by.post(reverse(page), data, follow=True).content.decode()


def confirmed(row: QueueRecord, shown: int) -> dict[str, Any]:
    asked = {"asked": secrets.token_hex(4), "confirmed": "yes", "reason": REASON}
    return asked | {f"shown_count:{row.key}": str(shown)}


def test_queues_messages_and_bulk_operations_are_read_only() -> None:
    row = record("emails", ready=12, dead=1)
    letter(row, "550 no such user")
    sweep(row, BulkAction.PURGE, BulkState.STOPPED, done=200, at_most=1_000)
    views = ("view_queuerecord", "view_messagerecord", "view_queuesweep")
    looker = signed_in(make_user("lo", *views, is_staff=True))
    texts = {}
    for model, pk in (("queuerecord", row.pk), ("messagerecord", None), ("queuesweep", None)):
        listed = looker.get(reverse(f"admin:coordination_{model}_changelist"))
        texts[model] = listed.content.decode()
        assert looker.get(reverse(f"admin:coordination_{model}_add")).status_code == 403
        if pk:
            one = looker.get(reverse(f"admin:coordination_{model}_change", args=[pk]))
            assert b'name="_save"' not in one.content
    assert "emails" in texts["queuerecord"]
    assert "550 no such user" in texts["messagerecord"]
    assert "200 of at most 1,000" in texts["queuesweep"]


@pytest.mark.parametrize(
    "standing", ["with dead letters", "with messages", "consuming paused", "disputed"]
)
def test_queues_are_filtered_by_status(standing: str) -> None:
    record("emails", dead=1, ready=3)
    page = signed_in(queue_operator()).get(reverse(LIST), {"standing": standing})
    assert ("emails" in page.content.decode()) == standing.startswith("with")


def test_actions_require_their_permission(q: Queue) -> None:
    dead_letter(q, 1)
    q.publish("x")
    row = record(q.name, ready=1, dead=1)
    looker = signed_in(make_user("lo", "view_queuerecord", is_staff=True))
    pauser = signed_in(
        make_user(
            "pia",
            "view_queuerecord",
            "pause_queue",
            "redrive_queue",
            "move_message",
            "control_bulk_operation",
            is_staff=True,
        )
    )
    for action in ("pause", "redrive", "purge"):
        act(looker, LIST, action, row.pk, **confirmed(row, 1))
    act(pauser, LIST, "purge", row.pk, **confirmed(row, 1))
    stats = q.stats()
    assert (stats.ready, stats.dead, stats.consuming_paused) == (1, 1, False)


def test_confirmation_shows_the_count_and_requires_a_reason(q: Queue) -> None:
    dead_letter(q, 7)
    q.publish_many(range(3))
    row = record(q.name, ready=1, dead=1)
    by = signed_in(queue_operator())
    purge, redrive = (act(by, LIST, action, row.pk) for action in ("purge", "redrive"))
    short = act(by, LIST, "purge", row.pk, **confirmed(row, 3) | {"reason": "because"})
    assert f'name="shown_count:{row.key}" value="3"' in purge
    assert f'name="shown_count:{row.key}" value="7"' in redrive
    assert "none that arrive later" in purge
    assert "at least 10 characters" in short
    assert q.stats().ready == 3


def test_purge_affects_at_most_the_count_shown_and_runs_once(q: Queue) -> None:
    q.publish_many(range(5))
    row, by = record(q.name, ready=3), signed_in(queue_operator())
    fields = confirmed(row, 3)
    assert "Purged 3 messages." in act(by, LIST, "purge", row.pk, **fields)
    assert "Purged 3 messages." in act(by, LIST, "purge", row.pk, **fields)
    assert q.stats().ready == 2
    assert "no messages" in act(by, LIST, "purge", row.pk, **confirmed(row, 0))
    assert QueueSweep.objects.get().actor == "quinn"


def test_pause_resume_and_redrive(q: Queue) -> None:
    dead_letter(q, 2)
    row, by = record(q.name, dead=2), signed_in(queue_operator())
    assert "Paused consuming" in act(by, LIST, "pause", row.pk, **confirmed(row, 0))
    assert q.stats().consuming_paused
    assert "Resumed" in act(by, LIST, "resume", row.pk, **confirmed(row, 0))
    assert "Redrove 2 dead letters." in act(by, LIST, "redrive", row.pk, **confirmed(row, 2))
    assert (q.stats().ready, q.stats().dead) == (2, 0)


@pytest.mark.parametrize(("action", "left"), [("purge_dead_letters", (3, 0)), ("purge", (0, 2))])
def test_each_purge_deletes_only_what_it_names(q: Queue, action: str, left: tuple) -> None:
    dead_letter(q, 2)
    q.publish_many(range(3))
    row, by = record(q.name, ready=3, dead=2), signed_in(queue_operator())
    submit_confirmation(by, reverse(LIST), act(by, LIST, action, row.pk), reason=REASON)
    assert (q.stats().ready, q.stats().dead) == left


def test_purging_dead_letters_keeps_other_messages_of_their_queue(q: Queue) -> None:
    mine, other = (queue(f"{q.name}:{i}", using="redis", dead_letter=q.name) for i in range(2))
    kept = {q.publish("live"), *dead_letter(other, 1)}
    dead_letter(mine, 2)
    row, by = record(mine.name, dead=5, dead_letter=q.name), signed_in(queue_operator())
    page = act(by, LIST, "purge_dead_letters", row.pk)
    result = submit_confirmation(by, reverse(LIST), page, reason=REASON)
    assert {each.id for each in q.peek(10)} == kept
    assert "Purged 2 dead letters." in result.text


@pytest.mark.parametrize("action", ["purge", "purge_dead_letters", "redrive"])
def test_messages_that_arrive_after_the_confirmation_page_are_kept(q: Queue, action: str) -> None:
    holder = q if action == "purge" else queue(f"{q.name}.dlq", using="redis")

    def arrive() -> str:
        return q.publish("x") if action == "purge" else dead_letter(q, 1)[0]

    shown = arrive()
    row, by = record(q.name, ready=1, dead=1), signed_in(queue_operator())
    page = act(by, LIST, action, row.pk)
    assert holder.purge(only=shown) == 1
    later = arrive()
    submit_confirmation(by, reverse(LIST), page, reason=REASON)
    assert [each.id for each in holder.peek(10)] == [later]


def test_purge_is_refused_after_a_late_commit(q: Queue) -> None:
    q = queue(q.name, using="database")
    q.publish("first")
    row, by = record(q.name, store="database", ready=2), signed_in(queue_operator())
    with ThreadPoolExecutor(1) as other, transaction.atomic():
        q.publish("late")
        other.submit(q.publish, "shown").result()
        page = act(by, LIST, "purge", row.pk)
    result = submit_confirmation(by, reverse(LIST), page, reason=REASON)
    assert q.stats().ready == 3
    assert "were not counted" in result.text


def test_confirmation_reports_a_queue_that_cannot_be_read() -> None:
    row, by = record("emails", store="removed", ready=1), signed_in(queue_operator())
    page = act(by, LIST, "purge", row.pk)
    assert "errornote" in page
    assert "no messages" in submit_confirmation(by, reverse(LIST), page, reason=REASON).text


def test_queue_can_be_purged_again_later(q: Queue) -> None:
    row, by = record(q.name, ready=1), signed_in(queue_operator())
    for _ in range(2):
        q.publish("x")
        submit_confirmation(by, reverse(LIST), act(by, LIST, "purge", row.pk), reason=REASON)
        assert q.stats().ready == 0


def test_dead_letter_is_requeued_or_discarded(q: Queue) -> None:
    first, second = dead_letter(q, 2)
    letters = record(f"{q.name}.dlq", ready=2)
    rows = [message(letters, "waiting", message=each, source=q.name) for each in (first, second)]
    here = message(record(q.name), "acked", message="gone")
    by = signed_in(queue_operator())
    response = {"confirmed": "yes", "reason": REASON}
    assert f"Requeued to {q.name}" in act(by, MESSAGES, "requeue", rows[0].pk, **response)
    assert "was deleted from" in act(by, MESSAGES, "discard", rows[1].pk, **response)
    assert "nothing was done" in act(by, MESSAGES, "discard", rows[1].pk, **response)
    assert "not a dead letter" in act(by, MESSAGES, "requeue", here.pk, **response)
    assert (q.stats().ready, q.stats().dead) == (1, 0)


def test_unreachable_store_is_reported(q: Queue, freeze_redis: Callable[[], None]) -> None:
    row, by = record(q.name, ready=1), signed_in(queue_operator())
    freeze_redis()
    response = act(by, LIST, "pause", row.pk, **confirmed(row, 0))
    assert "Nothing was done" in response
