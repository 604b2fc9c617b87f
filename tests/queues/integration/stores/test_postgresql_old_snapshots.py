"""PostgreSQL queues skip the rows that an old snapshot keeps, and never a message."""

import random
from itertools import count
from uuid import uuid4

import pytest

from coordination import queue
from tests.support.databases import ALIASES
from tests.support.queues.consumption import balanced, drained
from tests.support.queues.postgresql_sessions import publish
from tests.support.queues.postgresql_store import warm
from tests.support.transactions.ledger import execute

pytestmark = [
    pytest.mark.django_db(transaction=True, databases=ALIASES),
    pytest.mark.usefixtures("store"),
]

MERGE = "SELECT concord_queue_merge(id) FROM concord_queue"
RESERVE = """
SELECT taken FROM concord_queue_reserve(
    p_node => 'queues test', p_queue => 'a', p_op => %s, p_kept_ms => 1, p_count => 1,
    p_visibility_us => %s, p_max_attempts => 0, p_dead => '', p_channel => 'c', p_stay_us => 1)"""
ACK = """
SELECT concord_queue_settle(
    p_node => 'queues test', p_queue => 'a', p_op => %s, p_kept_ms => 1, p_dead => '',
    p_receipts => %s, p_seqs => %s, p_ids => %s, p_verbs => '', p_delays => '', p_errors => '')"""
# Unlike the counts of fetched rows, those of index entries include the deleted rows.
ENTRIES_READ = """
SELECT relname, pg_stat_get_xact_tuples_returned(oid) FROM pg_class
WHERE relname ^@ 'concord_queue_' AND relkind = 'i'"""
KINDS = [{}, {"priority": 5}, {"delay_us": 1}, {"lasts_us": 10**9}, {"group": "g"}]


def consume(session):
    """Reserve and ack one message, if there is one."""
    op = uuid4().hex
    (taken,) = session.execute(RESERVE, [op, 30_000_000]).fetchone()
    if taken:
        seq, id_, attempts, *_ = taken.split("\n")
        session.execute(ACK, [uuid4().hex, f"{attempts}.{op}.{seq}.{id_}", seq, id_])


def use_every_feature(session):
    for options in [*KINDS, {"lasts_us": 1}]:
        publish(session, "a", [1], bound=100, **options)
        consume(session)
    session.execute("SELECT concord_queue_wake_by_name('a', 1)")


def entries_read(session, action):
    before = dict(session.execute(ENTRIES_READ))
    action(session)
    after = dict(session.execute(ENTRIES_READ))
    session.commit()
    return {index: after[index] - before[index] for index in after}


def test_new_session_reads_no_more_after_many_messages(connect):
    warm("a")
    publish(connect(), "a", [0])  # This transaction stays open.
    worker = connect()
    worker.autocommit = True
    worker.execute("SET synchronous_commit = off")
    publish(worker, "a", [0], group="stuck", delay_us=10**9)

    def measured(session):
        use_every_feature(session)
        publish(session, "a", [1])
        session.execute("SELECT concord_queue_stats('a', 'a')")
        consume(session)

    costs = []
    for rounds in (5, 60):
        for _ in range(rounds):
            use_every_feature(worker)
        worker.execute(MERGE)
        costs.append(entries_read(connect(), measured))

    early, late = costs
    assert {index: late[index] for index in late if late[index] > 1.2 * early[index] + 20} == {}


def test_idle_consumer_soon_skips_the_counts_of_a_large_open_transaction(connect):
    warm("a")
    many = "FROM concord_queue, generate_series(1, 6000) WHERE name = 'a'"
    connect().execute(f"INSERT INTO concord_queue_depth SELECT id, 0, 0, 0, 0 {many}")
    session = connect()
    costs = [entries_read(session, consume)["concord_queue_depth_writer"] for _ in range(3)]

    assert costs[-1] < 100


def test_cleanup_skips_the_results_that_it_deleted_and_misses_none(connect):
    def clean_up(session):
        session.execute("SELECT concord_queue_tidy()")

    add = "INSERT INTO concord_queue_answer SELECT 0, n, '', n FROM generate_series(1, %s) n"
    connect().execute("SELECT pg_current_xact_id()")
    execute("default", add, 9_000)
    execute("default", "DELETE FROM concord_queue_answer")
    session = connect()
    clean_up(session)

    assert entries_read(session, clean_up)["concord_queue_answer_until"] < 200
    execute("default", add, 1)
    for _ in range(100):
        clean_up(session)
    assert session.execute("SELECT count(*) FROM concord_queue_answer").fetchone() == (0,)


@pytest.mark.parametrize("options", KINDS, ids=str)
def test_message_that_commits_after_a_merge_is_delivered_in_order(connect, options):
    q = warm("a")
    late = connect()
    late.execute("SAVEPOINT inner_block")
    publish(late, "a", [1], **options)
    for _ in range(2):
        q.publish_many(range(100))
        q.ack(q.reserve(batch=100))
        execute("default", MERGE)
    q.publish(2)
    late.commit()

    expected = [2, 1] if "delay_us" in options else [1, 2]  # a due message goes to the back
    assert [message.body for message in drained(q)] == expected
    balanced(q)


def test_checkpoint_from_another_server_is_ignored():
    q = queue("a")
    q.publish(1)
    execute("default", MERGE)
    for table in ("concord_queue_depth", "concord_queue_tally"):
        execute("default", f"UPDATE {table} SET writer = '9000000000', horizon = '9000000000'")
    q.publish(2, priority=1)

    assert q.stats().totals.published == 2
    assert [message.body for message in drained(q)] == [2, 1]
    balanced(q)


def test_merge_of_more_rows_than_its_limit_loses_none():
    q = warm("a")
    many = "FROM concord_queue, generate_series(1, 10500) WHERE name = 'a'"
    execute("default", f"INSERT INTO concord_queue_depth SELECT id, 0, 0, 0, 0 {many}")
    execute("default", f"INSERT INTO concord_queue_tally (queue_id) SELECT id {many}")
    q.publish(1)
    execute("default", MERGE)

    assert q.stats().ready == 1
    assert [message.body for message in drained(q)] == [1]
    balanced(q)


def test_random_commits_rollbacks_retries_and_merges_skip_no_message(connect):
    q = warm("a", max_attempts=1_000)
    chance = random.Random(1)
    numbers = count()
    uncommitted = {connect(): [] for _ in range(4)}
    expected = set()
    for _ in range(600):
        session = chance.choice(list(uncommitted))
        match chance.choice(["publish", "publish", "commit", "rollback", "merge", "consume"]):
            case "publish":
                session.execute("SELECT nextval('concord_queue_seq') FROM generate_series(1, 70)")
                uncommitted[session].append(next(numbers))
                publish(session, "a", uncommitted[session][-1:], **chance.choice(KINDS))
            case "commit":
                session.commit()
                expected.update(uncommitted[session])
                uncommitted[session].clear()
            case "rollback":
                session.rollback()
                uncommitted[session].clear()
            case "merge":
                session.execute(MERGE)
            case "consume":
                assert q.stats().held == len(expected)
                assert q.store.find_damaged() == []
                reserved = q.reserve(batch=2)
                assert bool(reserved) == bool(expected)
                for message in reserved:
                    if chance.random() < 0.6:
                        message.nack(delay=0)
                    else:
                        message.ack()
                        expected.remove(message.body)

    assert {message.body for message in drained(q)} == expected
    balanced(q)
