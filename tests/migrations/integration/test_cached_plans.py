"""A plan that PostgreSQL cached while a table was empty must stay fast when the table grows."""

import pytest
from django.db import connection, transaction

from coordination import counter, queue
from coordination.counters.stores.postgresql.store import CLEAN_UP

pytestmark = pytest.mark.django_db(transaction=True)

CALLS = 200
ROWS_READ = """
SELECT relname, pg_stat_get_xact_tuples_returned(oid) FROM pg_class
WHERE relname ~ '^concord_' AND relkind IN ('r', 'i')
"""
TRANSACTION = """
SELECT concord_begin(
    p_gid => %(key)s, p_name => 'test', p_protocol => '3pc', p_node => 'n', p_key => NULL,
    p_digest => '', p_deadline_ms => 9000, p_patience_ms => 9000, p_mailbox => '',
    p_then => NULL,
    p_branches => '[{"seq": 1, "participant": "p", "node": "n", "using": "default",
        "mode": "xa", "form": "xa", "args": {}}]',
    p_by => 'test', p_register => 'database', p_period => 0);
SELECT concord_claim_branches(%(key)s, '{1}');
SELECT concord_claim_work(%(key)s, '{1}', 'message');
SELECT concord_await_votes(%(key)s, 0, 0);
SELECT concord_snapshots(ARRAY[%(key)s]);
SELECT concord_note(
    p_gid => %(key)s, p_kind => 'branch.failed', p_seq => 1, p_data => '{}',
    p_error => 'error', p_retry_ms => 0, p_by => 'test');
SELECT concord_vote(%(key)s, '[{"seq": 1, "vote": "yes", "reason": "", "after_commit": false}]',
    false, 9000, 'test');
SELECT concord_precommit(%(key)s, '{1}', 'test');
SELECT concord_decide(
    p_gid => %(key)s, p_outcome => 'committed', p_reason => '', p_force => false,
    p_patience_ms => 9000, p_by => 'test', p_held => false);
SELECT concord_finish(%(key)s, '[{"seq": 1, "actual": "committed"}]', 'test');
"""


def add(cursor, key):
    counter(key, using="database").add(1, op_id=key)


def add_and_clean_up(cursor, key):
    add(cursor, key)
    cursor.execute("EXECUTE clean_up")


def publish(cursor, key):
    queue("jobs", using="database").publish(1, op_id=key, within="default")


def read_register(cursor, key):
    cursor.execute("INSERT INTO concord_register (period, key, value) VALUES (1, %s, 'v')", [key])
    cursor.execute("SELECT concord_register_read(1, %s)", [key])


def ask_acceptor(cursor, key):
    for request in ("accept", "look"):
        cursor.execute("SELECT concord_acceptor_cell_ask(%s, 1, %s, '1', 'v')", [request, key])


def commit(cursor, key):
    cursor.execute(TRANSACTION, {"key": key})


def commit_without_nested_loops(cursor, key):
    """Statistics can make another kind of join look cheaper, so it must read as few rows."""
    cursor.execute("SET LOCAL enable_nestloop = off")
    commit(cursor, key)


@pytest.mark.cases(ci=1)
@pytest.mark.parametrize(
    ("call", "tables"),
    [
        (add, "concord_counter, concord_counter_answer"),
        (add_and_clean_up, "concord_counter_answer, concord_event_row"),
        (publish, "concord_queue_answer"),
        (read_register, "concord_register"),
        (ask_acceptor, "concord_acceptor_cell"),
        (commit, "concord_transaction, concord_branch"),
        (commit_without_nested_loops, "concord_transaction, concord_branch"),
    ],
)
def test_call_does_not_read_the_rows_of_earlier_calls(call, tables):
    queue("jobs", using="database").publish(0)
    connection.close()  # A new connection has no cached plans and no prepared statements.
    # The transaction keeps autovacuum from correcting the statistics.
    with transaction.atomic(), connection.cursor() as cursor:
        cursor.execute(f"TRUNCATE {tables} CASCADE; ANALYZE {tables}")
        cursor.execute(f"PREPARE clean_up AS {CLEAN_UP}")
        for number in range(CALLS):
            call(cursor, f"key-{number}")
        before = dict(cursor.execute(ROWS_READ).fetchall())
        call(cursor, "last")
        after = dict(cursor.execute(ROWS_READ).fetchall())
        for table in tables.split(", "):
            assert cursor.execute(f"SELECT count(*) FROM {table}").fetchone() == (CALLS + 1,)
        cursor.execute("DEALLOCATE clean_up")
        transaction.set_rollback(True)

    assert [name for name in after if after[name] - before[name] > CALLS / 2] == []
