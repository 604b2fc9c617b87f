"""An export and an action on a selection cover exactly the selected messages, on every store."""

import secrets
from dataclasses import replace
from functools import partial

import pytest
from django.db import transaction

from coordination import queue
from coordination.exceptions import InvalidArgument, NotSupportedByStore
from coordination.queues import operations, selection
from coordination.queues.bulk.steps import STEP_SIZE
from coordination.queues.bulk.tables import BulkAction, BulkState
from coordination.queues.core.types import Capability
from coordination.queues.operations import QueueRef
from coordination.queues.selection import PickOutcome, Selection
from tests.support.databases import ALIASES
from tests.support.waiting import until

pytestmark = pytest.mark.django_db(transaction=True, databases=ALIASES)
readable = pytest.mark.needs(Capability.PEEK)

PURGE, MOVE, REDRIVE = BulkAction.PURGE, BulkAction.MOVE, BulkAction.REDRIVE


def make(using, **options):
    return queue(f"select:{secrets.token_hex(5)}", using=using, **options)


def messages_of(q):
    return Selection(queue=QueueRef(store=q.store.alias, name=q.name))


def dead_letters_of(q):
    holder = QueueRef(store=q.store.alias, name=q.declared.dead_letter)
    return Selection(queue=holder, dead_letters=True, source=q.name)


def dead_letter(q, count):
    ids = q.publish_many(range(count))
    for _ in ids:
        q.reject(q.reserve(wait=30), error="550 no such user")
    return ids


def apply(preview, verb, **options):
    return selection.apply(
        preview.selection,
        verb,
        op=secrets.token_hex(8),
        at_most=preview.count,
        actor="quinn",
        reason="ticket 4410 is fixed",
        **options,
    )


def exported(preview):
    return {each.id: each for each in selection.export(preview.selection)}


def ready_ids(q):
    return {each.id for each in q.peek(1_000)}


@readable
def test_a_purge_deletes_what_was_exported_and_no_later_message(using):
    q = make(using)
    plain = q.publish_many(range(1_000)) + q.publish_many(range(300))
    taken = q.reserve(batch=2)
    delayed = q.publish({"to": "ann"}, headers={"trace": "t-1"}, delay=3_600)
    grouped = [q.publish(i, group="g") for i in range(2)]
    preview = selection.preview(messages_of(q), PURGE)
    # These overtake the selected messages, and a consumer makes room for them in the count.
    later = {q.publish("urgent", priority=9) for _ in range(2)}
    before = q.stats()
    found = exported(preview)
    assert found.keys() == {*plain, delayed, *grouped}
    assert {each.id for each in found.values() if each.state == "in_flight"} == {
        each.id for each in taken
    }
    one = found[delayed]
    assert (one.body, one.headers, one.state) == ({"to": "ann"}, {"trace": "t-1"}, "delayed")
    assert q.stats().totals == before.totals
    assert q.purge(only=plain[-1]) == 1
    (operation,) = apply(preview, PURGE).bulk
    operation = finish(operation)
    assert (preview.count, operation.done) == (1_301, 1_300)
    assert ready_ids(q) == later
    q.ack(taken)


def finish(operation):
    return operations.resume_bulk(operation.op, actor="quinn", within_s=120)


def test_purging_dead_letters_keeps_the_ready_messages(using):
    q = make(using)
    dead_letter(q, 5)
    q.publish_many(range(3))
    wait_for_lengths(q, ready=3, dead=5)
    preview = selection.preview(dead_letters_of(q), PURGE)
    assert (preview.count, preview.can_export) == (5, Capability.PEEK in q.store.capabilities)
    assert apply(preview, PURGE).done == 5
    wait_for_lengths(q, ready=3, dead=0)


def test_a_dead_letter_queue_redrives_each_message_to_its_source(using):
    first = make(using)
    second = make(using, dead_letter=first.declared.dead_letter)
    dead_letter(first, 2)
    dead_letter(second, 1)
    wait_for_lengths(first, ready=0, dead=3)
    preview = selection.preview(replace(dead_letters_of(first), source=""), REDRIVE)
    assert apply(preview, REDRIVE).done == preview.count == 3
    wait_for_lengths(first, ready=2, dead=0)
    wait_for_lengths(second, ready=1, dead=0)


def test_a_running_redrive_keeps_its_share_of_the_count(redis_queues, monkeypatch):
    monkeypatch.setattr(selection, "SCAN_MAX", 0)
    monkeypatch.setattr(operations, "start_bulk", partial(operations.start_bulk, within_s=0))
    errors = make(redis_queues, dead_letter=None)
    for _ in range(2):
        q = make(redis_queues, dead_letter=errors.name)
        q.publish_many(range(STEP_SIZE + 1))
        for each in q.reserve(batch=STEP_SIZE + 1):
            each.reject(error="550 no such user")
    preview = selection.preview(replace(messages_of(errors), dead_letters=True), REDRIVE)
    started = apply(replace(preview, count=STEP_SIZE + 1), REDRIVE).bulk
    assert started[0].state == BulkState.RUNNING
    assert sum(finish(each).done for each in started) == STEP_SIZE + 1


def test_a_message_that_commits_after_the_preview_is_not_purged(postgresql_queues, threads):
    q = make(postgresql_queues)
    q.publish("consumed")
    with transaction.atomic():
        late = q.publish("late")
        shown = threads.submit(q.publish, "shown").result()
        preview = selection.preview(messages_of(q), PURGE)
    assert preview.count == 2
    q.ack(q.reserve())
    with pytest.raises(InvalidArgument):
        apply(preview, PURGE)
    assert ready_ids(q) == {late, shown}


def wait_for_lengths(q, **expected):
    until(
        lambda: {name: getattr(q.stats(), name) for name in expected} == expected,
        "the queue has its length",
    )


@readable
@pytest.mark.parametrize("verb", [PURGE, MOVE, REDRIVE])
def test_other_messages_of_a_shared_dead_letter_queue_are_kept(using, verb):
    errors = make(using, dead_letter=None)
    mine, other = (make(using, dead_letter=errors.name) for _ in range(2))
    kept = {*dead_letter(other, 2), errors.publish("a live message")}
    covered = dead_letter(mine, 3)
    preview = selection.preview(dead_letters_of(mine), verb)
    kept |= {*dead_letter(mine, 1)}
    assert preview.count == 3
    assert exported(preview).keys() == set(covered)
    assert apply(preview, verb, to=make(using).name if verb is MOVE else "").done == len(covered)
    assert ready_ids(errors) == kept


@readable
@pytest.mark.parametrize("verb", [PURGE, MOVE, REDRIVE])
def test_selected_messages_get_a_result_each(using, verb):
    q, target = make(using), make(using)
    first, gone, third, unselected = dead_letter(q, 4)
    chosen = replace(dead_letters_of(q), ids=(first, gone, third))
    preview = selection.preview(chosen, verb)
    holder = chosen.queue.queue
    holder.purge(only=gone)
    (later,) = dead_letter(q, 1)
    assert exported(preview).keys() == {first, third}
    result = apply(preview, verb, to=target.name)
    assert dict(result.outcomes) == {first: "done", gone: "gone", third: "done"}
    assert ready_ids(holder) == {unselected, later}
    assert ready_ids(q) == ({first, third} if verb is REDRIVE else set())
    assert ready_ids(target) == ({first, third} if verb is MOVE else set())


@readable
def test_an_error_stops_an_action_on_selected_messages(using):
    q, target = make(using), make(using, max_length=1)
    assert target.declared.max_length == 1
    ids = q.publish_many(range(3))
    preview = selection.preview(replace(messages_of(q), ids=tuple(ids)), MOVE)
    result = apply(preview, MOVE, to=target.name)
    assert [outcome for _, outcome in result.outcomes] == [
        PickOutcome.DONE,
        PickOutcome.FAILED,
        PickOutcome.SKIPPED,
    ]
    assert ready_ids(q) == set(ids[1:])


def test_dead_letters_that_cannot_be_told_apart_are_not_purged(using, monkeypatch):
    monkeypatch.setattr(selection, "SCAN_MAX", 0)
    mine = make(using)
    dead_letter(make(using, dead_letter=mine.declared.dead_letter), 1)
    wait_for_lengths(mine, dead=1)
    with pytest.raises(InvalidArgument):
        selection.preview(dead_letters_of(mine), PURGE)
    with pytest.raises(InvalidArgument):
        apply(selection.SelectionPreview(selection=dead_letters_of(mine), count=1), PURGE)
    assert mine.stats().dead == 1


def test_rabbitmq_cannot_export_or_select(rabbitmq_queues):
    whole = messages_of(make(rabbitmq_queues))
    with pytest.raises(NotSupportedByStore):
        selection.export(whole)
    with pytest.raises(NotSupportedByStore):
        selection.preview(replace(whole, ids=("a",)), PURGE)
