"""An outage uses no attempt, but a handler's own database error does."""

import threading
from contextlib import ExitStack
from functools import partial

import pytest
from django.db import connection, connections, transaction

from coordination import OutcomeUnknown, StoreUnavailable
from coordination.queues.client import consumer, lease_renewal, outage_probe
from coordination.queues.core import outage_rules
from tests.support.connections.database_outage import database_outage
from tests.support.databases import ALIASES
from tests.support.logged_errors import logged_errors
from tests.support.queues.consumer_thread import running
from tests.support.queues.effects import Effects
from tests.support.waiting import DEADLINE_S, pass_time, until

pytestmark = [
    pytest.mark.django_db(transaction=True, databases=ALIASES),
    pytest.mark.cases(newest="rabbitmq"),
]
on_redis = pytest.mark.parametrize("using", ["redis"], indirect=True)
on_postgresql = pytest.mark.parametrize("using", ["postgresql"], indirect=True)


@pytest.fixture(autouse=True)
def short_pauses(monkeypatch):
    monkeypatch.setattr(outage_rules, "POSTPONE_MS", 10)
    monkeypatch.setattr(outage_probe, "REMEMBER_S", 0)
    monkeypatch.setattr(outage_probe, "_failed_probes", {})
    monkeypatch.setattr(outage_rules, "DELAY_MS_MAX", 50)


@on_redis
@pytest.mark.parametrize("kind", ["read-only", "stopped"])
def test_handler_is_not_called_again_until_its_database_is_back(made, effects, kind, caplog):
    q = made(max_attempts=2)
    q.publish("x")
    calls = []

    def write(message):
        calls.append(message.attempts)
        with transaction.atomic():
            effects.add("x")

    with ExitStack() as stack:
        with database_outage(kind):
            stack.enter_context(running(q, write))
            until(lambda: q.stats().totals.delivered > 8)
            assert calls == [1]
        until(lambda: q.stats().totals.acked)
    assert effects.counts() == {"x": 1}
    assert logged_errors(caplog) == []


@on_redis
def test_single_attempt_is_not_repeated_and_holds_back_the_rest(made, effects):
    q = made(max_attempts=1)
    q.publish_many(list("abcde"))
    calls = []

    def write(message):
        calls.append(message.body)
        with transaction.atomic():
            effects.add(message.body)

    with ExitStack() as stack:
        with database_outage("read-only"):
            stack.enter_context(running(q, write, concurrency=1))
            until(lambda: q.stats().totals.delivered > 20)
        until(lambda: q.stats().held == 0)
    assert sorted(calls) == list("abcde")
    assert (q.stats().dead, effects.counts()) == (1, dict.fromkeys("bcde", 1))


@on_redis
def test_message_that_causes_outages_uses_an_attempt_after_the_free_ones(made, monkeypatch):
    monkeypatch.setattr(outage_rules, "FREE_OUTAGES", 2)
    q = made(max_attempts=2, backoff=0.01)
    q.publish("x")
    outage = ExitStack()
    find_outage = outage_probe.find_outage
    calls = []

    def stop_database(message):
        calls.append(message.attempts)
        if len(calls) <= 4:
            outage.enter_context(database_outage("stopped"))
            connection.ensure_connection()

    def confirm_and_end_outage(*args, **options):
        with outage:
            return find_outage(*args, **options)

    monkeypatch.setattr(outage_probe, "find_outage", confirm_and_end_outage)
    with running(q, stop_database):
        until(lambda: q.stats().dead or q.stats().totals.acked)
    assert (calls, q.stats().dead) == ([1, 1, 1, 2], 1)


@pytest.mark.cases(ci=1)
@on_redis
@pytest.mark.parametrize("atomic", [True, False])
def test_full_database_is_confirmed_by_a_trial_write(made, effects, atomic):
    q = made(max_attempts=2)
    q.publish("x")
    calls = []

    def write(message):
        calls.append(message.attempts)
        effects.execute(outage_probe._TRIAL_WRITE)

    with ExitStack() as stack:
        with pytest.MonkeyPatch.context() as full:  # a test cannot fill the server's disk
            full.setattr(outage_probe, "_TRIAL_WRITE", "DO $$ BEGIN RAISE disk_full; END $$")
            stack.enter_context(running(q, write, atomic=atomic))
            until(lambda: q.stats().totals.delivered > 8)
        until(lambda: q.stats().totals.acked)
    assert calls == [1, 1]


def run_body(alias, message):
    with transaction.atomic(using=alias):
        Effects(alias).execute(message.body)


@pytest.mark.cases(ci=1)
@on_redis
@pytest.mark.parametrize(
    ("sql", "pool"),
    [
        ("DO $$ BEGIN RAISE out_of_memory; END $$", "threads"),
        ("DO $$ BEGIN RAISE disk_full; END $$", "threads"),
        ("SET LOCAL statement_timeout = 1; SELECT pg_sleep(5)", "threads"),
        ("SET TRANSACTION READ ONLY; CREATE TABLE never ()", "threads"),
        ("SELECT pg_terminate_backend(pg_backend_pid())", "processes"),
    ],
)
@pytest.mark.parametrize("atomic", [True, False])
def test_own_database_error_ends_as_a_dead_letter(made, sql, pool, atomic):
    q = made(max_attempts=1)
    q.publish(sql)
    with running(q, partial(run_body, "default"), pool=pool, atomic=atomic, concurrency=2):
        until(lambda: q.stats().dead)
    assert q.stats().totals.delivered == 1


@on_redis
def test_write_to_a_replica_uses_an_attempt(made, monkeypatch, settings):
    settings.DATABASE_ROUTERS = []
    replica = min(set(ALIASES) - {"default"})
    read_only = {"options": "-c default_transaction_read_only=on"}
    monkeypatch.setitem(connections[replica].settings_dict, "OPTIONS", read_only)
    q = made(max_attempts=1)
    q.publish("x")
    with running(q, lambda message: Effects(replica).execute("CREATE TABLE never ()")):
        until(lambda: q.stats().dead)
    assert q.stats().totals.delivered == 1


def lose_first_reply(store, monkeypatch, meanwhile):
    """Let the first call that counts an attempt run `meanwhile()`, and then time out."""
    state = getattr(store, "_state", None)  # RabbitMQ's attempts are counted in Redis
    owner, name = (state, "start_attempts") if state else (store, "reserve")
    call = getattr(owner, name)

    def refuse(*args, **options):
        monkeypatch.setattr(owner, name, call)
        raise StoreUnavailable

    def lose(*args, **options):
        call(*args, **options)
        meanwhile()
        monkeypatch.setattr(owner, name, refuse)
        raise OutcomeUnknown

    monkeypatch.setattr(owner, name, lose)


@pytest.mark.cases(ci=2)
@pytest.mark.parametrize("count", [1, 2])  # Redis stores several messages as a block
def test_reserve_whose_reply_is_lost_for_a_whole_lease(made, store, count, monkeypatch):
    monkeypatch.setattr(consumer, "GRACE_S", 0.1)
    q = made(max_attempts=1, visibility=1)
    q.publish_many(range(count))
    lose_first_reply(store, monkeypatch, lambda: pass_time(1.1))
    attempts = []
    with running(q, lambda message: attempts.append(message.attempts)):
        until(lambda: len(attempts) == count)
    assert attempts == [1] * count


@pytest.mark.cases(ci=1)
def test_stopping_consumer_releases_the_messages_of_a_lost_reply(made, store, monkeypatch):
    monkeypatch.setattr(consumer, "LAST_RECOVERY_MS", int(DEADLINE_S * 1000))
    q = made(max_attempts=1, visibility=600)
    q.publish("x")
    stop = threading.Event()
    lose_first_reply(store, monkeypatch, stop.set)
    q.run(lambda message: None, stop=stop)
    (message,) = q.reserve(wait=DEADLINE_S)
    message.ack()
    assert message.attempts == 1


@on_postgresql
def test_lease_outlasts_an_outage_of_the_queues_database(made, monkeypatch):
    # Without the grace period, a reserve now comes before the renewal.
    monkeypatch.setattr(consumer, "BACKOFF_MS", 20)
    monkeypatch.setattr(consumer, "BACKOFF_MS_MAX", 20)
    monkeypatch.setattr(lease_renewal, "RETRY_S", 1)
    monkeypatch.setattr(consumer, "GRACE_S", 3)
    q = made(max_attempts=1, visibility=2)
    q.publish("slow")
    started = threading.Event()
    reserves_again = threading.Event()

    def handle(message):
        if message.body == "slow":
            started.set()
            reserves_again.wait(DEADLINE_S)
        reserves_again.set()

    with running(q, handle), running(q, handle):
        assert started.wait(DEADLINE_S)
        with database_outage("read-only"):
            pass_time(2.1)
        q.publish("next")
        until(lambda: q.stats().held == 0)
    assert q.stats().totals.acked == 2


@on_postgresql
def test_error_text_that_the_database_rejects_is_escaped(made):
    q = made(backoff=600)
    q.publish("x")

    def fail(message):
        raise ValueError("5 €")

    table = "ALTER TABLE concord_queue_message"
    text = "nullif(error, '')::json #>> '{}'"
    with connection.cursor() as cursor:
        cursor.execute(f"{table} ADD CONSTRAINT latin CHECK (convert_to({text}, 'LATIN1') >= '')")
        try:
            with running(q, fail):
                (message,) = until(lambda: q.peek(state="delayed"))
        finally:
            cursor.execute(f"{table} DROP CONSTRAINT latin")
    assert message.error == r"ValueError: 5 \u20ac"
