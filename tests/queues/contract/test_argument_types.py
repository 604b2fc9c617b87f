"""Names, options and message values as people type them, on every store."""

from pathlib import Path
from uuid import uuid4

import pytest
from django.db import transaction

from coordination import Message, queue
from coordination.queues import tasks
from coordination.queues.core.types import Capability
from tests.support.databases import ALIASES
from tests.support.queues.consumption import one
from tests.support.unusual_arguments import LOOKALIKES, TYPED, unusual_names
from tests.support.waiting import until


def test_unusual_names_are_separate_queues(using):
    names = unusual_names()
    for name in names:
        queue(name, using=using).publish(name, op_id="same op")

    for name in names:
        q = queue(name, using=using)
        delivery = one(q)
        assert (delivery.body, q.stats().name) == (name, name)
        delivery.ack()


def test_typed_values_survive_a_dead_letter_queue_with_an_unusual_name(using):
    q = queue(Path(unusual_names()[-1]), using=using)
    q.publish(TYPED, headers=TYPED)
    first = one(q)
    first.reject()
    until(lambda: q.stats().dead == 1)
    dead = one(queue(f"{q.name}.dlq", using=using))

    assert repr(first.body) == repr(dead.body) == repr(dict(dead.headers)) == repr(TYPED)
    assert dead.source == q.name
    dead.ack()


def test_dicts_that_resemble_type_markers_stay_dicts(q):
    for body in (*LOOKALIKES, [*LOOKALIKES, TYPED]):
        q.publish(body, headers=LOOKALIKES[1])
        delivery = one(q)
        assert (delivery.body, delivery.headers) == (body, LOOKALIKES[1])
        delivery.ack()


@pytest.mark.django_db(transaction=True, databases=ALIASES)
def test_typed_values_survive_a_database_transaction(using):
    q = queue(unusual_names()[-1], using=using)
    with transaction.atomic():
        q.publish(TYPED)
    delivery = one(q)

    assert repr(delivery.body) == repr(TYPED)
    delivery.ack()


def test_uuid_and_int_are_the_same_as_their_text(using):
    name = uuid4()
    ids = {
        queue(name, using=using, visibility="30").publish("x", op_id=17),
        queue(str(name), using=using).publish("x", op_id="17"),
        tasks.publish(name, "x", op_id=17, using=using)["id"],
    }

    assert len(ids) == 1
    (delivery,) = queue(name, using=using).reserve(wait="10")
    delivery.ack()


@pytest.mark.needs(Capability.GROUPS, Capability.DEDUP, Capability.PEEK, Capability.MOVE)
def test_groups_and_dedup_ids_take_ints_and_spaces(q, using):
    groups = [7, "7", "a b", "a b"]
    q.publish_many(
        [Message(TYPED, group=group, dedup_id=f"d {n}") for n, group in enumerate(groups)]
    )
    q.publish("duplicate", dedup_id="d 0")
    to = queue(unusual_names()[1], using=using)

    assert q.move(to.name) == 4
    assert [each.body for each in to.peek(1, state="READY")] == [TYPED]
    assert sorted(each.group for each in to.reserve(batch=4)) == ["7", "a b"]
