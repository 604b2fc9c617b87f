"""PostgreSQL queues recover from writes without triggers, and from very large publishes."""

import secrets
from contextlib import contextmanager

import pytest

from coordination import Message, queue
from coordination.queues.stores.postgresql import repair
from coordination.queues.stores.sql_message_counter import SqlMessageCounter
from tests.support.contention.open_transactions import open_transactions
from tests.support.databases import ALIASES
from tests.support.queues.consumption import balanced, drained, one
from tests.support.queues.postgresql_sessions import publish
from tests.support.queues.postgresql_store import warm
from tests.support.table_statistics import rows_read
from tests.support.transactions.ledger import execute
from tests.support.waiting import DEADLINE_S

pytestmark = [
    pytest.mark.django_db(transaction=True, databases=ALIASES),
    pytest.mark.usefixtures("store"),
]

MERGE = "SELECT concord_queue_merge(id) FROM concord_queue"
SKIP_SEQS = "SELECT nextval('concord_queue_seq') FROM generate_series(1, 100)"
SPANS = "SELECT unnest(spans) FROM concord_queue, concord_queue_spans(id) WHERE name = 'a'"
RESERVE = """
SELECT concord_queue_reserve(
    p_node => 's n', p_queue => 'a', p_op => 'op', p_kept_ms => 1000, p_count => 1,
    p_visibility_us => 1000000, p_max_attempts => 0, p_dead => '', p_channel => '',
    p_stay_us => 0)"""
ADD_ROWS = """
INSERT INTO concord_queue_depth SELECT id, 0, 0, 0, 0
FROM concord_queue, generate_series(1, %s) WHERE name = 'a'"""


@contextmanager
def without_triggers():
    execute("default", MERGE)
    execute("default", SKIP_SEQS)
    execute("default", "ALTER TABLE concord_queue_message DISABLE TRIGGER USER")
    try:
        yield
    finally:
        execute("default", "ALTER TABLE concord_queue_message ENABLE TRIGGER USER")
        execute("default", SKIP_SEQS)


def publish_uncounted(q, body, **options):
    """Publish with the general function, which leaves the counting to the trigger."""
    q.publish(body, op_id=secrets.token_hex(8), **options)


@pytest.mark.parametrize("others", [0, 1])
@pytest.mark.parametrize("options", [{}, {"delay": 0.001}, {"group": "g"}], ids=str)
def test_message_outside_the_spans_is_found_and_delivered(options, others):
    q = queue("a")
    q.publish_many([Message("later", delay=3600)] * others)
    q.reserve()
    with without_triggers():
        publish_uncounted(q, "stranded", **options)
    assert not q.reserve()
    counter = SqlMessageCounter(q.store)

    assert counter.repair() == ["a"]
    assert counter.repair() == []
    assert q.stats().held == 1 + others
    assert one(q).body == "stranded"


def test_group_whose_next_message_was_outside_the_spans_advances():
    q = warm("a")
    q.publish(1, group="g")
    first = one(q)
    with without_triggers():
        q.publish(2, group="g")
        execute("default", "UPDATE concord_queue_message SET stage = 3 WHERE stage = 2")
    first.ack()
    SqlMessageCounter(q.store).repair()

    assert [message.body for message in drained(q)] == [2]


def test_inspection_goes_through_all_queues_in_turn(monkeypatch):
    monkeypatch.setattr(repair, "INSPECTED_QUEUES_MAX", 2)
    queues = [warm(name) for name in "abc"]
    counter = SqlMessageCounter(queues[0].store)
    for _ in range(2):
        with without_triggers():
            for q in queues:
                publish_uncounted(q, 1)
        assert [counter.repair(), counter.repair()] == [["a", "b"], ["c"]]


def test_repair_neither_waits_for_nor_loses_open_and_prepared_publishers(connect):
    q = warm("a")
    with without_triggers():
        publish_uncounted(q, 1)
    session = connect()
    publish(session, "a", [2])
    session.execute("PREPARE TRANSACTION 'publisher'")
    try:
        publish(session, "a", [3])
        assert SqlMessageCounter(q.store).repair() == ["a"]
        execute("default", MERGE)
        session.commit()
    finally:
        execute("default", "COMMIT PREPARED 'publisher'")

    assert q.stats().ready == 3
    assert [message.body for message in drained(q)] == [1, 2, 3]
    balanced(q)


def test_concurrent_repairs_correct_the_counts_once():
    def recount():
        execute("default", repair.RECOUNT, "a")

    q = warm("a")
    with without_triggers():
        publish_uncounted(q, 1)
    with open_transactions(2) as (first, second):
        first.run(recount)
        waiting = second.start_blocked(recount)
        first.commit()
        waiting.result(DEADLINE_S)
        second.commit()

    assert q.stats().ready == 1


def test_inspection_does_not_read_the_backlog():
    queue("a").publish_many(range(1_000))
    execute("default", MERGE)

    assert rows_read("concord_queue_message", lambda: execute("default", repair.INSPECT, 0, 9)) < 5


def test_batch_with_many_due_times_adds_few_spans():
    q = warm("a")
    execute("default", MERGE)
    q.publish_many([Message(n, delay=60 + n, expires=3600 + n) for n in range(200)])

    assert len(execute("default", SPANS)) < 10
    assert SqlMessageCounter(q.store).repair() == []


def test_many_spans_of_an_earlier_release_are_replaced_by_whole_lanes():
    q = warm("a")
    q.publish(1)
    execute(
        "default",
        """INSERT INTO concord_queue_depth SELECT id, 0, 0, 0, 0, false,
            range_agg(int8range(2 * n + (12::bigint << 59), 2 * n + 1 + (12::bigint << 59)))
        FROM concord_queue, generate_series(1, 6000) n GROUP BY id""",
    )

    assert len(execute("default", SPANS)) == 16
    assert one(q).body == 1


def test_reserve_reads_no_more_after_a_larger_transaction():
    warm("a")
    costs = []
    for rows in (6_000, 30_000):
        execute("default", ADD_ROWS, rows)
        costs.append(rows_read("concord_queue_depth", lambda: execute("default", RESERVE)))

    assert costs[1] < 1.2 * costs[0]


def test_rows_of_a_large_transaction_are_merged_without_a_consumer(monkeypatch):
    monkeypatch.setattr(repair, "MERGE_S", DEADLINE_S)
    q = queue("a")
    q.publish(1)
    execute("default", ADD_ROWS, 10_100)

    assert SqlMessageCounter(q.store).repair() == []
    assert execute("default", "SELECT count(*) < 200 FROM concord_queue_depth") == [(True,)]
