"""SQLite queues inside the project's transactions, and next to other writers."""

import sqlite3
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing

import pytest
from django.conf import settings as django_settings
from django.db import connections, transaction
from pytest_django import Settings

from coordination import Message, queue
from coordination.exceptions import NotSupportedByStore, QueueFull, StoreUnavailable
from coordination.queues.api import Delivery, Queue
from coordination.queues.stores.backends import queue_store
from coordination.queues.stores.sqlite.bulk_operations import DEAD_LETTERS_OF
from coordination.queues.stores.sqlite.operations import BY_RECEIPT, READY
from coordination.queues.stores.sqlite.transaction import IN_GROUP, SELECT
from coordination.queues.stores.sqlite.waiters import SqliteQueueWaiters
from tests.support.databases import ALIASES
from tests.support.deadlines import within
from tests.support.queues.consumer_thread import running
from tests.support.queues.consumption import balanced, drained, one
from tests.support.queues.stores import SQLITE
from tests.support.waiting import until

pytestmark = pytest.mark.django_db(transaction=True, databases=ALIASES)


@pytest.fixture
def q(sqlite_queues: str) -> Queue:
    return queue("a", using=sqlite_queues)


def test_message_exists_if_and_only_if_transaction_commits(q: Queue) -> None:
    with transaction.atomic(using=SQLITE):
        id_ = q.publish("kept", group="g", dedup_id="d")
    with pytest.raises(ZeroDivisionError), transaction.atomic(using=SQLITE):
        q.publish_many(["never", Message("never", group="g"), Message("never", dedup_id="e")])
        _ = 1 / 0
    message = one(q)
    assert (message.id, message.body) == (id_, "kept")
    message.ack()
    q.publish("again", dedup_id="e")
    assert [each.body for each in drained(q)] == ["again"]
    balanced(q)


def test_rolled_back_queue_is_redeclared(q: Queue) -> None:
    with pytest.raises(ZeroDivisionError), transaction.atomic(using=SQLITE):
        q.publish("never")
        _ = 1 / 0
    q.publish("x")
    assert [each.body for each in drained(q)] == ["x"]
    balanced(q)


def test_reserve_inside_a_transaction_is_rejected(q: Queue) -> None:
    q.publish("x")
    with transaction.atomic(using=SQLITE), pytest.raises(NotSupportedByStore, match="atomic"):
        q.reserve()
    assert one(q).attempts == 1


def test_ack_inside_a_transaction_joins_it(q: Queue) -> None:
    q.publish("x")
    message = one(q)
    with pytest.raises(ZeroDivisionError), transaction.atomic(using=SQLITE):
        message.ack()
        _ = 1 / 0
    assert q.stats().in_flight == 1
    with transaction.atomic(using=SQLITE):
        message.ack()
    assert q.stats().held == 0
    balanced(q)


def test_queue_full_leaves_the_transaction_usable(q: Queue) -> None:
    bounded = queue("b", using=SQLITE, max_length=1)
    with transaction.atomic(using=SQLITE):
        bounded.publish("first")
        with pytest.raises(QueueFull):
            bounded.publish("second")
        q.publish("other")
    assert [each.body for each in drained(bounded)] == ["first"]
    assert [each.body for each in drained(q)] == ["other"]


def test_waiter_is_woken_by_commit(q: Queue, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("coordination.queues.client.reservation.POLL_INTERVAL_S", 60)
    q.publish("warm")
    one(q).ack()
    with ThreadPoolExecutor(1) as pool:

        def wait() -> None:
            (message,) = q.reserve(wait=40)  # it polls at the end
            message.ack()
            connections[SQLITE].close()

        waiting = pool.submit(wait)
        until(waiting.running)
        with transaction.atomic(using=SQLITE):
            q.publish("x")
        waiting.result(20)


def test_idle_poll_and_inspection_work_while_the_project_has_the_write_lock(q: Queue) -> None:
    q.publish("later", delay=600)
    path = connections[SQLITE].settings_dict["NAME"]

    with closing(sqlite3.connect(path, isolation_level=None)) as project:
        project.execute("BEGIN IMMEDIATE")

        assert q.reserve(wait=0.05) == []
        assert q.stats().delayed == 1
        assert q.peek() == []


def test_count_is_not_older_than_a_message_that_it_includes(q: Queue) -> None:
    q.stats()
    reader = connections[SQLITE].connection

    def publish() -> None:
        with closing(connections[SQLITE]):
            q.publish("x")

    def publish_before_the_count(sql: str) -> None:
        if "count(*)" in sql:
            with ThreadPoolExecutor(1) as pool:
                pool.submit(publish)

    reader.set_trace_callback(publish_before_the_count)
    counts = queue_store(SQLITE).count_rows(q.name)
    reader.set_trace_callback(None)

    ((published_us,),) = reader.execute("SELECT published_us FROM concord_queue_message")
    assert counts.held == 1
    assert counts.at_us >= published_us


def test_waiters_are_woken_through_their_pipe_only_for_their_queue(tmp_path) -> None:
    consumer = SqliteQueueWaiters(lambda: tmp_path / "db")
    publisher = SqliteQueueWaiters(lambda: tmp_path / "db")
    with consumer.waiting_for("b") as other, consumer.waiting_for("a") as wakeup:
        assert wakeup.wait(0)
        assert other.wait(0)

        publisher.wake({"a"})

        assert wakeup.wait(60)
        assert not other.is_notified


@pytest.mark.alone
def test_wait_for_another_writer_ends_at_the_deadline(q: Queue, settings: Settings) -> None:
    q.publish("x")
    message = one(q)
    store = settings.COORDINATION["STORES"][SQLITE] | {"OPTIONS": {"DEADLINE": 0.3}}
    stores = django_settings.COORDINATION["STORES"] | {SQLITE: store}
    settings.COORDINATION = django_settings.COORDINATION | {"STORES": stores}
    hasty = queue("a", using=SQLITE)
    other = sqlite3.connect(connections[SQLITE].settings_dict["NAME"], isolation_level=None)
    try:
        other.execute("BEGIN EXCLUSIVE")
        for call in (lambda: hasty.publish("y"), hasty.reserve, lambda: hasty.ack(message)):
            with within(0.3):
                with pytest.raises(StoreUnavailable):
                    call()
        other.execute("ROLLBACK")
    finally:
        other.close()
    hasty.ack(message)
    assert q.stats().held == 0
    balanced(q)


def test_every_change_records_an_event(q: Queue) -> None:
    q.publish("x")
    one(q).ack()
    with connections[SQLITE].cursor() as cursor:
        cursor.execute("SELECT kind FROM concord_queue_event WHERE name = 'a' ORDER BY id")
        kinds = [kind for (kind,) in cursor.fetchall()]
    assert kinds == [
        "queue.declared",
        "message.published",
        "message.taken",
        "message.acked",
    ]


@pytest.mark.parametrize(
    ("where", "values", "found_by"),
    [
        (f"{IN_GROUP}(0, 1, 4) LIMIT 1", (1, "g"), "concord_queue_group (<expr>=? AND grp=? AND"),
        (f"{IN_GROUP}(3) ORDER BY seq LIMIT 1", (1, "g"), "concord_queue_group (<expr>=? AND grp="),
        (DEAD_LETTERS_OF, (1, "a", 9, 9), "concord_queue_source (<expr>=? AND source=?)"),
        (READY, (1, 0, 9), "(queue_id=? AND stage=?)"),
        (BY_RECEIPT, (1, 9, "op", 1), "concord_queue_taken (<expr>=?)"),
    ],
    ids=["one of a group", "next of a group", "letters of a queue", "ready", "of a receipt"],
)
def test_lookups_use_their_indexes(
    q: Queue, where: str, values: tuple[object, ...], found_by: str
) -> None:
    q.publish_many([Message(n, group=f"g{n}") for n in range(100)])
    connections[SQLITE].ensure_connection()
    plan = connections[SQLITE].connection.execute(f"EXPLAIN QUERY PLAN {SELECT}{where}", values)
    assert found_by in "\n".join(detail for *_, detail in plan)


@pytest.mark.cases(ci=1)
@pytest.mark.parametrize("commits", [False, True])
def test_message_is_settled_if_handler_leaves_autocommit_off(q: Queue, commits: bool) -> None:
    attempts: list[int] = []
    connections[SQLITE].cursor().execute("CREATE TABLE done (n)")

    def handler(message: Delivery) -> None:
        attempts.append(message.attempts)
        transaction.set_autocommit(False, using=SQLITE)
        connections[SQLITE].cursor().execute("INSERT INTO done VALUES (1)")
        if commits:
            transaction.commit(using=SQLITE)

    once = queue("once", using=SQLITE, max_attempts=1)
    once.publish("x")
    with running(once, handler, concurrency=1):
        until(lambda: once.stats().held == 0)
    assert attempts == [1]
    assert len(connections[SQLITE].cursor().execute("SELECT n FROM done").fetchall()) == commits
    assert once.stats().dead == (not commits)
