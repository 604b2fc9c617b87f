"""The running counts from which PostgreSQL and SQLite answer `stats()`."""

from collections.abc import Callable
from importlib import import_module
from typing import Any

import pytest
from django.apps import apps
from django.db import connections, transaction
from django.db.migrations.state import ProjectState

from coordination import Message, queue
from coordination.queues.api import Queue
from coordination.queues.stores import backends
from coordination.queues.stores.tables import MessageStage, QueueMessage
from tests.support.contention.open_transactions import open_transactions
from tests.support.databases import ALIASES
from tests.support.queues.consumption import one
from tests.support.table_statistics import rows_read
from tests.support.waiting import DEADLINE_S, pass_time

pytestmark = pytest.mark.django_db(transaction=True, databases=ALIASES)

MIGRATION = import_module("coordination.migrations.0036_queue_depth")
UNUSED_FUNCTIONS = import_module("coordination.migrations.0087_unused_functions").Migration
QUEUE_SCANS = import_module("coordination.migrations.0051_queue_scans").Migration
CHECKPOINTS = QUEUE_SCANS.operations[-1]
MESSAGES = "concord_queue_message"
OF_ALL_KINDS = [
    *range(5),
    *(Message(n, delay=3600) for n in range(2)),
    *(Message(n, group="g") for n in range(4)),
    Message("over", expires=0.001),
]
only_postgresql = pytest.mark.parametrize("q", ["postgresql"], indirect=True)


@pytest.fixture(params=["postgresql", "sqlite"])
def q(request: pytest.FixtureRequest) -> Queue:
    return queue("a", using=request.getfixturevalue(f"{request.param}_queues"))


def run(q: Queue, sql: str) -> list[Any]:
    with connections[str(q.store.database)].cursor() as cursor:
        cursor.execute(sql)
        return list(cursor.fetchall()) if cursor.description else []


def check_stats(q: Queue) -> None:
    """Assert that `stats()` equals a count of the message rows."""

    def count(name: str, *stages: MessageStage) -> int:
        rows = run(
            q,
            "SELECT m.stage FROM concord_queue_message m "
            f"JOIN concord_queue q ON q.id = m.queue_id WHERE q.name = '{name}'",
        )
        return sum(stage in stages for (stage,) in rows)

    stats = q.stats()
    assert stats.grouped == count("a", MessageStage.ARRIVED, MessageStage.WAITING_FOR_GROUP)
    assert stats.ready - stats.grouped == count("a", MessageStage.READY)
    assert stats.delayed == count("a", MessageStage.DELAYED)
    assert stats.in_flight == count("a", MessageStage.IN_FLIGHT)
    assert stats.dead == count("a.dlq", *MessageStage)


def test_counts_follow_every_change(q: Queue) -> None:
    messages = QueueMessage.objects.using(q.store.database)
    changes: list[Callable[[], object]] = [
        lambda: q.publish_many(OF_ALL_KINDS),
        lambda: one(q).ack(),
        lambda: one(q).extend(60),
        lambda: one(q).nack(delay=3600),
        lambda: q.reject(q.reserve(batch=3)[-1]),
        q.redrive,
        lambda: messages.filter(stage=MessageStage.DELAYED).delete(),
        lambda: q.move("a.dlq"),
        lambda: q.publish_many(OF_ALL_KINDS),
        q.purge,
    ]
    for change in changes:
        change()
        check_stats(q)


@pytest.mark.cases(ci=1)
@pytest.mark.usefixtures("private_database")
def test_migration_counts_existing_messages_and_can_be_repeated(q: Queue) -> None:
    def migrate(*steps: Callable[..., None]) -> None:
        for each in steps:
            with connections[str(q.store.database)].schema_editor() as editor:
                each(apps, editor)

    # The old functions call the dropped ones.
    migrate(*(drop.reverse_code for drop in UNUSED_FUNCTIONS.operations))
    migrate(CHECKPOINTS.reverse_code, MIGRATION.drop)
    q.publish_many(OF_ALL_KINDS)
    one(q).reject()
    taken = q.reserve(batch=2)
    migrate(MIGRATION.create)
    taken[0].ack()
    for _ in range(2):
        migrate(MIGRATION.create, MIGRATION.count_existing, CHECKPOINTS.code)
        check_stats(q)


@only_postgresql
@pytest.mark.usefixtures("private_database")
def test_migration_lets_calls_pass_while_it_waits_for_an_open_publisher(q: Queue) -> None:
    def migrate() -> None:
        with connections["default"].schema_editor() as editor:
            QUEUE_SCANS("0051_queue_scans", "coordination").apply(ProjectState(), editor)

    q.publish("before")
    with open_transactions(2) as (publisher, migrator):
        publisher.run(q.publish, "open")
        migration = migrator.start_blocked(migrate)
        q.publish("meanwhile")
        assert not migration.done()
        publisher.commit()
        migration.result(DEADLINE_S)

    assert [message.body for message in q.reserve(5)] == ["before", "open", "meanwhile"]
    check_stats(q)


def test_auditor_does_not_rely_on_the_running_counts(q: Queue) -> None:
    lost, _ = q.publish_many(range(2))
    run(q, f"DELETE FROM concord_queue_message WHERE message = '{lost}'")
    run(q, "UPDATE concord_queue_depth SET ready = 2 WHERE ready = 1")
    run(q, "DELETE FROM concord_queue_depth WHERE ready = -1")
    (counter,) = (each for each in backends.counters() if each.alias == q.store.alias)

    assert counter.count("a").missing == 1


def test_publishers_that_always_join_a_transaction_clean_up(
    q: Queue, monkeypatch: pytest.MonkeyPatch
) -> None:
    q.publish_many(range(2))
    run(q, "UPDATE concord_queue_answer SET until_us = 0")
    monkeypatch.setattr(f"{type(q.store).__module__}.CLEANUP_SHARE", 1)
    for _ in range(3):
        with transaction.atomic(using=q.store.database):
            q.publish("x")

    assert run(q, "SELECT count(*) FROM concord_queue_answer WHERE until_us = 0") == [(0,)]
    rows = "SELECT ready FROM concord_queue_depth JOIN concord_queue ON id = queue_id"
    assert run(q, rows) == [(5,)]


@only_postgresql
def test_deleting_one_message_leaves_the_cleanup_to_publishers(q, monkeypatch):
    expired = "SELECT count(*) FROM concord_queue_answer WHERE until_us = 0"
    ids = q.publish_many(range(2))
    run(q, "UPDATE concord_queue_answer SET until_us = 0")
    with monkeypatch.context() as patch:
        patch.setattr(f"{type(q.store).__module__}.CLEANUP_SHARE", 1)
        assert q.purge(only=ids[0], reason="paid") == 1
    assert run(q, expired) == [(1,)]

    q.publish_many(range(1_000))

    assert run(q, expired) == [(0,)]


@pytest.mark.parametrize("q", ["sqlite"], indirect=True)
def test_sqlite_stats_and_max_length_cost_the_same_at_any_depth(q: Queue) -> None:
    bounded = queue("b", using=q.store.alias, max_length=10_000)
    costs = []
    for count in (1, 1_000):
        bounded.publish_many(range(count))
        instructions: list[None] = []
        database = connections[str(q.store.database)].connection
        database.set_progress_handler(lambda seen=instructions: seen.append(None), 1)
        bounded.publish("x")
        bounded.stats()
        database.set_progress_handler(None, 1)
        costs.append(len(instructions))

    assert costs[1] < costs[0] + 1_000


@only_postgresql
def test_stats_reads_only_the_oldest_message(q: Queue) -> None:
    q.publish_many(range(1_000))
    stats = "SELECT concord_queue_stats('a', 'a.dlq')"

    assert rows_read(MESSAGES, lambda: run(q, stats)) <= 11


@only_postgresql
def test_reserve_does_not_read_the_whole_expired_backlog(q: Queue) -> None:
    for _ in range(8):
        q.publish_many([Message("over", expires=0.001)] * 1_000)
    pass_time(0.01)
    reserve = """SELECT concord_queue_reserve(
        p_node => 's n', p_queue => 'a', p_op => 'op', p_kept_ms => 1000, p_count => 1,
        p_visibility_us => 1000000, p_max_attempts => 0, p_dead => '', p_channel => '',
        p_stay_us => 0)"""

    assert rows_read(MESSAGES, lambda: run(q, reserve)) < 3_500


@only_postgresql
def test_advancing_a_group_does_not_read_all_its_messages(q: Queue) -> None:
    q.publish_many([Message(n, group="g") for n in range(1_000)])
    advance = "SELECT concord_queue_free(id, '{g}', 0) FROM concord_queue WHERE name = 'a'"

    assert rows_read(MESSAGES, lambda: run(q, advance)) <= 5


@only_postgresql
def test_large_batches_leave_few_rows_to_sum(q: Queue) -> None:
    rows = "SELECT ready FROM concord_queue_depth JOIN concord_queue ON id = queue_id"
    q.publish_many([Message(n, group=f"g{n}") for n in range(200)])
    taken = q.reserve(batch=200)
    assert len(run(q, rows)) <= 4

    q.nack(taken, delay=0)
    assert run(q, rows) == [(200,)]


@only_postgresql
def test_cleanup_does_not_read_the_totals_of_all_queues(q: Queue) -> None:
    run(q, "VACUUM (FULL, ANALYZE) concord_queue_tally")
    run(q, "SELECT concord_queue_tidy()")  # the connection keeps this plan for an empty table
    run(q, "INSERT INTO concord_queue_tally (queue_id) SELECT -generate_series(1, 2500)")

    assert rows_read("concord_queue_tally", lambda: run(q, "SELECT concord_queue_tidy()")) <= 1_000


@only_postgresql
def test_cleanup_merges_new_totals_and_leaves_merged_ones_alone(q: Queue) -> None:
    others = "SELECT id FROM concord_queue_tally WHERE queue_id < 0 ORDER BY id"
    q.publish("old")
    run(q, "INSERT INTO concord_queue_tally (queue_id) SELECT -generate_series(1, 2500)")
    before = run(q, others)
    q.publish("new")

    run(q, "SELECT concord_queue_tidy()")

    assert run(q, others) == before
    assert run(q, "SELECT published FROM concord_queue_tally WHERE queue_id > 0") == [(2,)]


@only_postgresql
def test_truncating_the_messages_resets_the_counts(q: Queue) -> None:
    q.publish_many(OF_ALL_KINDS)
    run(q, "TRUNCATE concord_queue_message")

    assert q.stats().held == 0


def test_counts_that_differ_from_the_messages_are_repaired(q: Queue) -> None:
    q.publish_many(OF_ALL_KINDS)
    one(q)
    (counter,) = (each for each in backends.counters() if each.alias == q.store.alias)
    assert not counter.count("a").is_miscounted

    run(q, "UPDATE concord_queue_depth SET ready = delayed, delayed = ready")
    counter.count("a")
    assert counter.repair() == ["a"]
    check_stats(q)

    run(q, "DELETE FROM concord_queue_depth")
    assert counter.repair() == ["a"]
    check_stats(q)


@pytest.mark.parametrize("q", ["sqlite"], indirect=True)
def test_sqlite_finds_a_message_at_the_same_cost_at_any_depth(q: Queue) -> None:
    costs = []
    for count in (2, 1_000):
        last = q.publish_many(range(count))[-1]
        instructions: list[None] = []
        database = connections[str(q.store.database)].connection
        database.set_progress_handler(lambda seen=instructions: seen.append(None), 1)
        assert q.store.newest(q.declared, limit=1) == list(q.store.locate(q.declared, [last]))
        assert q.purge(only=last) == 1
        database.set_progress_handler(None, 1)
        costs.append(len(instructions))

    assert costs[1] < costs[0] + 1_000


@only_postgresql
def test_deleting_by_id_reads_no_backlog_with_a_plan_for_an_empty_table(q: Queue) -> None:
    def pick(id_: str) -> None:
        sql = f"""SELECT concord_queue_pick(
            p_node => 's n', p_queue => 'a', p_op => 'x{id_}', p_kept_ms => 1,
            p_message => '{id_}', p_died_in => '', p_said => '{{}}', p_to => '',
            p_bound => NULL)"""
        run(q, sql)

    run(q, f"VACUUM (FULL, ANALYZE) {MESSAGES}")
    pick(q.publish("first"))
    last = q.publish_many(range(1_000))[-1]

    assert rows_read(MESSAGES, lambda: pick(last)) <= 2
    assert q.stats().held == 999
