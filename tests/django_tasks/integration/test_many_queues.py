"""A worker with many queues needs few connections and statements, and serves every queue."""

import logging
import threading
from collections import Counter
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, contextmanager

import pytest
from django.db import connection, transaction

from coordination.django_tasks import enqueue_many
from coordination.django_tasks.heartbeats_and_pruning import ResultMaintainer
from coordination.django_tasks.tables import TaskRow
from coordination.django_tasks.task_handler import TaskHandler
from coordination.queues.client.consumer import prepared_consumer
from coordination.queues.client.consumer_options import ConsumerOptions
from coordination.queues.stores.postgresql import reserve_calls
from tests.support.databases import ALIASES
from tests.support.django_tasks import task_bodies
from tests.support.django_tasks.task_queues import finished
from tests.support.waiting import until

pytestmark = pytest.mark.django_db(transaction=True, databases=ALIASES)


@pytest.fixture
def names(name):
    return [f"{name}-{number:02}" for number in range(50)]


@contextmanager
def consuming(backend, names):
    """Run the consumers of a worker with default options in this process."""
    stop, maintainer = threading.Event(), ResultMaintainer(backend.database)
    with ThreadPoolExecutor(len(names)) as threads, ExitStack() as stack:
        stack.callback(stop.set)
        consumers = [
            prepared_consumer(backend.queue(each), TaskHandler(maintainer), ConsumerOptions())
            for each in names
        ]
        running = [threads.submit(stack.enter_context(each), stop) for each in consumers]
        yield
    assert [each.exception() for each in running] == [None] * len(names)


def test_fifty_busy_queues_drain_without_an_error(database, names, caplog):
    for each in names:
        enqueue_many(task_bodies.add.using(queue_name=each), [(1,)] * 40)

    with caplog.at_level(logging.WARNING), consuming(database, names):
        until(lambda: not TaskRow.objects.exclude(status="SUCCESSFUL").exists())

    assert caplog.messages == []
    assert Counter(map(len, TaskRow.objects.values_list("workers", flat=True))) == {1: 2_000}


def test_idle_queues_share_their_polls(database, names, statements, monkeypatch):
    store, polls = database.queue(names[0]).store, []
    reserve = store.reserve
    monkeypatch.setattr(store, "reserve", lambda *a, **kw: polls.append(1) or reserve(*a, **kw))

    with consuming(database, names):
        until(lambda: len(polls) >= 200)
        polls.clear()
        statements.clear()
        until(lambda: len(polls) >= 300)
        assert sum("concord_queue_reserve" in each for each in statements) < len(polls) / 3
        assert finished(task_bodies.add.using(queue_name=names[7]).enqueue(1, 2)).return_value == 3


def test_poll_of_an_empty_queue_leaves_the_others_messages_durable(database, names):
    first, empty = (database.queue(each) for each in names[:2])
    first.publish("hello")
    empty.stats()  # which declares it
    same = {"node": "database test", "result_ttl_ms": 1000, "count": 1, "visibility_us": 10**6}
    same |= {"max_attempts": 0, "dead_letter": "", "channel": "none", "waiter_ttl_us": 0}
    calls = [same | {"queue": each.name, "op": each.name[-2:]} for each in (empty, first)]

    with transaction.atomic(), connection.cursor() as cursor:
        cursor.execute("SET LOCAL synchronous_commit = remote_apply")
        rows = cursor.execute(*reserve_calls.for_several(None, calls)).fetchall()
        (level,) = cursor.execute("SHOW synchronous_commit").fetchone()

    assert [(row[5], row[2] is not None) for row in rows] == [("00", True), ("01", False)]
    assert level == "remote_apply"
