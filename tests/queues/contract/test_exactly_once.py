"""With `atomic=`, each message changes the database exactly once."""

import os
import signal
import threading
from contextlib import suppress
from datetime import timedelta

import pytest
from asgiref.sync import sync_to_async
from django.db import DatabaseError, connections, transaction
from django.utils import timezone

from coordination import queue
from coordination.exceptions import InvalidArgument, NotSupportedByStore
from coordination.models import InboxRecord
from coordination.queues.client import exactly_once
from coordination.queues.client.attempt import HandlerAttempt
from coordination.queues.inbox.retention import InboxRetention
from tests.support.databases import ALIASES
from tests.support.queues import agents
from tests.support.queues.consumer_thread import running
from tests.support.queues.consumption import DEADLINE_S, drained, one
from tests.support.queues.stores import SQLITE
from tests.support.waiting import pass_time, until

pytestmark = pytest.mark.django_db(transaction=True, databases=ALIASES)

# The inbox is in PostgreSQL, except for a queue in SQLite.
on_each_inbox = pytest.mark.parametrize("using", ["redis", SQLITE], indirect=True)
# A handler publishes to Redis through the outbox, and to a database in its own transaction.
on_each_publish_path = pytest.mark.parametrize(
    "using", ["redis", "postgresql", SQLITE], indirect=True
)


def is_empty(q):
    return q.stats().held == 0


@pytest.mark.guarantee(name="delivery")
@pytest.mark.cases(quick="all")
def test_redelivered_message_takes_effect_once(q, effects):
    q.publish("x")
    first = one(q)
    assert exactly_once.run_once(
        HandlerAttempt(first), lambda: effects.add("x"), using=effects.alias
    )
    first.nack(delay=0)
    second = one(q)
    assert exactly_once.run_once(
        HandlerAttempt(second), lambda: effects.add("x"), using=effects.alias
    )
    second.ack()
    assert effects.counts() == {"x": 1}


@pytest.mark.guarantee(name="delivery")
@pytest.mark.parametrize("using", ["redis"], indirect=True)
def test_message_is_not_acked_while_another_attempt_can_roll_back(q, effects, threads):
    q.publish("x")
    first = one(q)
    first.nack(delay=0)  # as if its lease had expired

    def attempt_again():
        again = one(q)
        try:
            return exactly_once.run_once(
                HandlerAttempt(again), lambda: effects.add("again"), using=effects.alias
            )
        finally:
            again.nack(delay=0)
            connections.close_all()

    def fail_after_another_attempt():
        effects.add("first")
        may_be_acked = threads.submit(attempt_again).result()
        assert not may_be_acked
        raise ValueError("roll back")

    with pytest.raises(ValueError, match="roll back"):
        exactly_once.run_once(
            HandlerAttempt(first), fail_after_another_attempt, using=effects.alias
        )
    assert attempt_again()
    assert effects.counts() == {"again": 1}


@pytest.mark.cases(ci=1)
@on_each_inbox
def test_record_lasts_over_a_year_until_the_ack_and_then_for_op_id_ttl(made, effects, settings):
    settings.COORDINATION = settings.COORDINATION | {"OP_ID_TTL": timedelta(days=3)}
    q = made()
    q.publish("x")
    message = one(q)

    def days_left():
        record = InboxRecord.objects.using(effects.alias).get()
        return (record.forget_at - timezone.now()) / timedelta(days=1)

    assert exactly_once.run_once(
        HandlerAttempt(message), lambda: effects.add("x"), using=effects.alias
    )
    assert days_left() == pytest.approx(400, abs=0.1)
    message.nack(delay=0)
    with running(q, lambda message: effects.add("x"), atomic=effects.alias):
        until(lambda: q.stats().totals.acked)
    assert days_left() == pytest.approx(3, abs=0.01)
    assert effects.counts() == {"x": 1}


@pytest.mark.cases(ci=1)
def test_message_that_returns_after_its_commit_is_acked_without_running(made, effects, tmp_path):
    q = made(visibility=1)
    q.publish("x")

    def die_after_commit(message):
        effects.add("x")
        transaction.on_commit(lambda: os.kill(os.getpid(), signal.SIGKILL), using=effects.alias)

    connections.close_all()
    agent = agents.start(tmp_path / "log", lambda _: q.run(die_after_commit, atomic=effects.alias))
    assert agent.wait() == -signal.SIGKILL
    records = InboxRecord.objects.using(effects.alias)
    assert records.get().forget_at > timezone.now() + timedelta(days=366)
    with running(q, lambda message: effects.add("x"), atomic=effects.alias):
        until(lambda: records.get().forget_at < timezone.now() + timedelta(days=2), "the ack")
    assert (effects.counts(), is_empty(q)) == ({"x": 1}, True)


@pytest.mark.cases(ci=1)
@pytest.mark.parametrize(
    ("using", "failure"),
    [
        # Each store redelivers once. The kind of failure matters only to the client.
        ("redis", "raise"),
        ("rabbitmq", "reject"),
        ("postgresql", "nack"),
        (SQLITE, "caught error"),
        ("redis", "caught error"),
        ("redis", "ack, then raise"),
        ("redis", "lazy result"),
    ],
    indirect=["using"],
)
def test_failed_attempt_leaves_nothing_and_can_be_redriven(made, using, effects, failure):
    q, later = made(max_attempts=1), queue(f"{made(max_attempts=1).name}:next", using=using)
    q.publish("x")

    def handle(message):
        effects.add("x")
        later.publish("next")

    def fail(message):
        handle(message)
        if failure == "caught error":
            with suppress(DatabaseError), transaction.atomic(effects.alias, savepoint=False):
                effects.execute("SELECT missing")
        elif failure == "lazy result":
            return (each for each in ())
        elif failure != "raise":
            getattr(message, failure.partition(",")[0])()
        if "raise" in failure:
            raise ValueError("no")
        return None

    with running(q, fail, atomic=effects.alias):
        until(lambda: q.stats().dead == 1)
    assert (effects.counts(), later.stats().held) == ({}, 0)
    assert q.redrive() == 1
    with running(q, handle, atomic=effects.alias):
        assert one(later).body == "next"
    assert effects.counts() == {"x": 1}


@pytest.mark.cases(ci=1, of="using")
def test_error_that_postgresql_remembers_is_not_taken_for_a_commit(made):
    q = made(max_attempts=1)
    q.publish("x")

    def handle(message):
        with suppress(DatabaseError), connections["default"].cursor() as cursor:
            cursor.execute("SELECT 1 / 0")

    with running(q, handle, atomic=True):
        until(lambda: q.stats().dead == 1)
    assert "was rolled back" in one(queue(f"{q.name}.dlq", using=q.store.alias)).error


@pytest.mark.cases(ci=1, of="using")
def test_failing_commit_hook_does_not_dead_letter_a_message_that_took_effect(made, effects):
    q = made(max_attempts=1)
    q.publish("x")

    def handle(message):
        effects.add("x")
        transaction.on_commit(lambda: 1 / 0, using=effects.alias)

    with running(q, handle, atomic=effects.alias):
        until(effects.counts)
    assert (q.stats().held, q.stats().dead) == (0, 0)


@pytest.mark.cases(ci=1)
@on_each_publish_path
def test_async_handler_writes_and_publishes_in_the_transaction(made, using, effects):
    q = made()
    later = queue(f"{q.name}:next", using=using)
    q.publish("x")
    errors = []

    async def handle(message):
        await sync_to_async(effects.add)(message.attempts)
        await later.apublish(message.attempts)
        if message.attempts == 1:
            with pytest.raises(InvalidArgument, match="apublish") as caught:
                later.publish("from the event loop")
            errors.append(caught.value)
            await message.anack(delay=0)

    with running(q, handle, atomic=effects.alias):
        assert [each.body for each in drained(later, at_least=1)] == [2]
    assert (effects.counts(), len(errors)) == ({"2": 1}, 1)


@pytest.mark.cases(ci=1)
@on_each_inbox
def test_two_attempts_at_once_commit_one(made, effects):
    q = made(visibility=2)
    q.publish("x")
    late, began = one(q), threading.Event()

    def work():
        effects.add("x")
        began.set()
        pass_time(3)  # the lease ends, and the consumer receives the message

    first = threading.Thread(
        target=lambda: (
            exactly_once.run_once(HandlerAttempt(late), work, using=effects.alias),
            connections.close_all(),
        )
    )
    first.start()
    assert began.wait(DEADLINE_S)
    with running(q, lambda message: effects.add("x"), atomic=effects.alias):
        first.join()
        until(lambda: q.stats().totals.acked if q.stats().totals else is_empty(q))
    assert (effects.counts(), q.stats().dead) == ({"x": 1}, 0)


@pytest.mark.cases(ci=1, of="using")
def test_transaction_of_a_frozen_consumer_is_ended(made, using, tmp_path):
    q = made(visibility=2, max_attempts=2)
    q.publish("x")
    connections.close_all()

    def work(log):
        def freeze(_):
            log.line("began", "x")
            signal.pthread_kill(threading.get_ident(), signal.SIGSTOP)

        q.run(freeze, atomic=True)

    frozen, attempts = agents.start(tmp_path / "log", work), []
    try:
        until(lambda: frozen.logged("began"))
        with running(q, lambda message: attempts.append(message.attempts), atomic=True):
            until(lambda: attempts)
    finally:
        frozen.kill()
    assert attempts == [2]


@pytest.mark.cases(ci=1, of="using")
def test_op_id_that_is_used_again_after_its_time_is_a_new_message(q, effects, settings):
    settings.COORDINATION = settings.COORDINATION | {"OP_ID_TTL": 3600}
    q.publish("x", op_id="daily report")
    message = one(q)
    an_hour_later = message._message.published_us + 3_600_000_000

    def run():
        assert exactly_once.run_once(
            HandlerAttempt(message), lambda: effects.add("x"), using=effects.alias
        )
        return effects.counts()["x"]

    assert (run(), run()) == (1, 1)
    message._message = message._message._replace(published_us=an_hour_later)
    assert (run(), run()) == (2, 2)


@pytest.mark.cases(ci=1)
@on_each_inbox
def test_consumer_deletes_only_expired_records(q, effects):
    q.publish_many(range(3))
    with running(q, lambda message: effects.add(message.body), atomic=effects.alias):
        until(lambda: len(effects.counts()) == 3)
    records = InboxRecord.objects.using(effects.alias)
    kept, *expired = records.values_list("pk", flat=True)
    records.filter(pk__in=expired).update(forget_at=timezone.now() - timedelta(minutes=1))
    InboxRetention(effects.alias).step()
    assert [each.pk for each in records] == [kept]


@pytest.mark.cases(ci=1, of="using")
def test_database_outage_uses_no_attempt(made, caplog):
    q = made(max_attempts=1)
    q.publish("x")
    home, attempts = connections.settings["default"], []
    away = connections.settings["away"] = home | {"PORT": 1}
    try:
        with running(q, lambda message: attempts.append(message.attempts), atomic="away"):
            until(lambda: "The inbox of database 'away' failed" in caplog.text)
            away["PORT"] = home["PORT"]
            until(lambda: attempts)
    finally:
        connections["away"].close()
        del connections["away"], connections.settings["away"]
    assert attempts == [1]


@pytest.mark.cases(ci=1, of="using")
def test_database_without_the_table_is_rejected_at_the_start(q, tmp_path):
    empty = {"ENGINE": "django.db.backends.sqlite3", "NAME": tmp_path / "empty", "OPTIONS": {}}
    connections.settings["empty"] = connections.settings["default"] | empty
    try:
        with pytest.raises(NotSupportedByStore, match="migrate --database=empty"):
            q.run(print, atomic="empty")
    finally:
        connections["empty"].close()
        del connections["empty"], connections.settings["empty"]


@pytest.mark.cases(ci=1, of="using")
@pytest.mark.parametrize(
    ("options", "words"),
    [
        ({"atomic": "nowhere"}, "alias of DATABASES .*'nowhere'"),
        ({"atomic": 1}, "True, False or an alias"),
        ({"timeout": 0}, "timeout"),
        ({"timeout": 1e9}, "None for no limit"),
        ({"pool": "prefork"}, "'threads' or 'processes', not 'prefork'"),
        ({"atomc": True}, "atomic"),
    ],
)
def test_invalid_option_is_rejected(q, options, words):
    with pytest.raises(InvalidArgument, match=words):
        q.run(print, **options)


@pytest.mark.cases(ci=1, of="using")
def test_timeout_in_a_commit_hook_does_not_dead_letter_the_message(made):
    q = made(max_attempts=1)
    q.publish("paid")
    go_on = threading.Event()

    with running(q, lambda _: transaction.on_commit(go_on.wait), atomic=True, timeout=2):
        try:
            until(lambda: not q.stats().held)
        finally:
            go_on.set()
    assert q.stats().dead == 0
