"""The table of calls inside `atomic()` on PostgreSQL. docs/reference/contention.md describes it.

Each row is a function of a `Subject`.
"""

import secrets
from contextlib import suppress
from uuid import uuid4

import pytest
from django.core.cache import cache
from django.db import connection, transaction

from coordination import counter, lock, multilock, optimistic, queue, semaphore
from coordination.counters.stores.backends import counter_store
from coordination.exceptions import ConflictError, StaleToken
from coordination.locks import task_handlers
from coordination.queues.inbox import repository as inbox
from tests.support.guarded.models import Account, Document
from tests.support.locks import continuation_tasks
from tests.support.threads import at_once


def unique():
    return secrets.token_hex(6)


class Subject:
    """An object of each kind. The counters have fixed names, whose lock keys do not collide."""

    def __init__(self, counter_name):
        self.name = unique()
        self.counter = counter(counter_name, minimum=0)
        self.sharded = counter(counter_name, shards=2, initial=5)
        self.queue = queue(self.name)
        self.bounded = queue(self.name, max_length=1_000_000)
        self.outbox = queue(self.name, using="redis")
        accounts = Account.objects.fenced(2)
        self.accounts = accounts.filter(pk=accounts.create().pk)
        self.documents = Document.objects.filter(pk=Document.objects.create().pk)


def enter(manager):
    with manager:
        pass


def rolled_back(call):
    with transaction.atomic():
        call()
        transaction.set_rollback(True)
    call()


def enqueue(subject):
    from tests.support.django_tasks.task_bodies import add  # needs the TASKS setting

    add.using(queue_name=subject.name).enqueue(1).refresh()


def published(target):
    """Publish in the transaction, and return the queue for a call on Concord's own connection."""
    target.publish(1)
    target.publish(1, group="g", dedup_id=unique())
    return target


def reserved(target):
    """Publish in the transaction, and reserve another, committed message."""
    at_once(lambda: target.publish(1, group=unique()))
    (delivery,) = published(target).reserve()
    return delivery


def clean_up_counters(subject):
    subject.sharded.add(op_id=unique())
    counter_store("database").tidy()


def reach_event_cap(subject):
    """Emit enough events to fire the trigger, and run the cap as that trigger does at commit."""
    subject.sharded.add_many([1] * 251)
    with connection.cursor() as cursor:
        cursor.execute("SELECT setval('concord_event_cap_position', 1)")
        cursor.execute("SELECT concord_event_cap(max(id) + 250000) FROM concord_event_row")
        cursor.execute("SELECT setval('concord_event_cap_position', 1)")


def write_with_stale_token(subject):
    with pytest.raises(StaleToken):
        subject.accounts.get().save(token=1)


def ignoring_conflicts(write):
    def call(subject):
        with suppress(ConflictError):
            write(subject)

    return call


def run_locked(name, op_id):
    task_handlers.run_locked(name, dict(continuation_tasks.late.s("a")), op_id=op_id)


NEVER_WAIT = {
    "counter.read": lambda it: (it.counter.get(), it.counter.read(), it.counter.history()),
    "sharded.add": lambda it: (it.sharded.add(), it.sharded.get(), it.sharded.history()),
    "sharded.add-op_id": lambda it: it.sharded.add(op_id=unique()),
    "sharded.add-savepoint": lambda it: rolled_back(it.sharded.add),
    "sharded.add_many": lambda it: it.sharded.add_many([1, (2, unique()), (3, unique())]),
    "sharded.adjust": lambda it: it.sharded.adjust(1, actor="ada", reason="a new count"),
    "sharded.clean_up": clean_up_counters,
    "event_cap": reach_event_cap,
    "rate_limit": lambda it: counter.rate_limit(it.name, limit=9, per=9, using="redis").hit(),
    "window": lambda it: counter.window(it.name, per=9, using="redis").add(1),
    "task.enqueue": enqueue,
    "inbox": lambda it: inbox.claim(uuid4(), published_us=1, replaces_us=0, using="default"),
    "inbox-same_message": lambda it: inbox.claim(
        inbox.key_of(it.name, "1"), published_us=1, replaces_us=0, using="default"
    ),
    "cache.delete_on_commit": lambda it: cache.delete_on_commit(it.name),
    "fenced.create": lambda it: it.accounts.create(),
    "fenced.bulk_create": lambda it: it.accounts.bulk_create([Account()]),
    "fenced.get_or_create": lambda it: it.accounts.get_or_create(),
    "fenced.save-stale": write_with_stale_token,
    "versioned.create": lambda it: it.documents.create(),
    "versioned.bulk_create": lambda it: it.documents.bulk_create([Document()]),
    "versioned.get_or_create": lambda it: it.documents.get_or_create(),
    "optimistic-read": lambda it: optimistic.run(lambda attempt: attempt.value, it.name),
    "lock": lambda it: enter(lock(unique(), wait=0)),
    "lock-shared": lambda it: enter(lock(it.name, shared=True, wait=0)),
    "lock.release": lambda it: lock(it.name, shared=True).acquire(wait=0).release(),
    "multilock": lambda it: enter(multilock(unique(), unique(), wait=0)),
    "semaphore": lambda it: enter(semaphore(it.name, permits=20, wait=0)),
    "run_locked": lambda it: run_locked(it.name, unique()),
}
"""Calls that wait for no transaction, even on the same subject."""

PUBLISHING = {
    "publish": lambda q: q.publish(1),
    "publish-ids": lambda q: q.publish(1, op_id=unique(), dedup_id=unique()),
    "publish-options": lambda q: q.publish(1, group="g", delay=60, priority=3, expires=90),
    "publish-savepoint": lambda q: rolled_back(lambda: q.publish(1)),
    "publish_many": lambda q: q.publish_many([1, 2]),
}
BESIDE_PUBLISHERS = {
    "ack": lambda q: reserved(q).ack(),
    "nack": lambda q: reserved(q).nack(delay=60),
    "reject": lambda q: (reserved(q).reject(), q.redrive()),
    "extend": lambda q: reserved(q).extend(),
    "stats": lambda q: (published(q).stats(), q.peek()),
    "purge": lambda q: published(q).purge(),
    "move": lambda q: published(q).move(f"{q.name}-other"),
    "pause": lambda q: (published(q).pause(), q.resume()),
    "redeclare": lambda q: published(q).redeclare(visibility=40),
}


def queue_rows(kind, calls):
    return {
        f"{kind}.{name}": lambda it, call=call: call(getattr(it, kind))
        for name, call in calls.items()
    }


NEVER_WAIT |= queue_rows("queue", PUBLISHING | BESIDE_PUBLISHERS)
NEVER_WAIT |= queue_rows("bounded", PUBLISHING | BESIDE_PUBLISHERS)
NEVER_WAIT |= queue_rows("outbox", PUBLISHING)

WAIT_LIKE_A_ROW = {
    "counter.add": lambda it: it.counter.add(),
    "counter.add_many": lambda it: it.counter.add_many([1, (2, unique())]),
    "counter.set": lambda it: it.counter.set(1),
    "counter.compare_and_set": lambda it: it.counter.compare_and_set(0, 1),
    "counter.reset": lambda it: it.counter.reset(),
    "counter.adjust": lambda it: it.counter.adjust(1, actor="ada", reason="a new count"),
    "counter.reset_from": lambda it: it.counter.reset_from(0, actor="ada", reason="a new count"),
    "counter.delete": lambda it: it.counter.delete(),
    "counter.delete_if": lambda it: it.counter.delete_if(0, actor="ada", reason="a new count"),
    "sharded.delete": lambda it: it.sharded.delete(),
    "sharded.set": lambda it: it.sharded.set(1),
    "sharded.reset": lambda it: it.sharded.reset(),
    "sharded.add-same_op_id": lambda it: it.sharded.add(op_id="same"),
    "queue.publish-same_dedup_id": lambda it: it.queue.publish(1, dedup_id="same"),
    "queue.publish-same_op_id": lambda it: it.queue.publish(1, op_id="same"),
    "outbox.publish-same_op_id": lambda it: it.outbox.publish(1, op_id="same"),
    "run_locked-same_op_id": lambda it: run_locked(it.name, "same"),
    "optimistic-set": lambda it: optimistic.run(lambda attempt: attempt.set(unique()), it.name),
    "fenced.claim": lambda it: it.accounts.claim(),
    "fenced.save": lambda it: it.accounts.get().save(token=2),
    "fenced.update": lambda it: it.accounts.update(balance=1),
    "fenced.update_or_create": lambda it: it.accounts.update_or_create({"balance": 1}),
    "fenced.bulk_update": lambda it: it.accounts.bulk_update(it.accounts.all(), ["name"]),
    "fenced.delete": lambda it: it.accounts.delete(),
    "versioned.save": ignoring_conflicts(lambda it: it.documents.get().save()),
    "versioned.update": lambda it: it.documents.update(count=1),
    "versioned.update_or_create": lambda it: it.documents.update_or_create({"count": 1}),
    "versioned.bulk_update": ignoring_conflicts(
        lambda it: it.documents.bulk_update(it.documents.all(), ["count"])
    ),
    "versioned.delete": lambda it: it.documents.delete(),
}
"""Calls that wait for a transaction that made the same call on the same subject."""
