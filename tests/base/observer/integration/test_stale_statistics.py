"""The work for a batch grows linearly, even if PostgreSQL believes that the tables are empty."""

import pytest
from django.db import connection, transaction

from coordination.base.observer import committer
from coordination.connections.django_db import database
from coordination.connections.django_db.database import Statement
from coordination.connections.statements import bind
from coordination.counters.core.events import counter_key
from coordination.counters.observe.writer import CounterProjection
from coordination.kernel.events import StoreEvent
from coordination.locks.observe.writer import LockProjection
from coordination.queues.observe import audit_repository
from coordination.queues.observe.checker import MessageAuditState, QueueAuditState
from coordination.queues.observe.writer import QueueProjection

pytestmark = pytest.mark.django_db

ROWS = 400
SERIES = f"FROM generate_series(1, {ROWS}) AS n"


def run(*statements):
    return database.run("default", *statements)


def project(projection, events):
    batch = projection.batch({})
    batch.apply(events)
    run(*batch.statements())


def save_messages():
    for kind in "message.published", "message.acked":
        datas = [{"ids": [f"m{number:04}"]} for number in range(ROWS)]
        events = [StoreEvent(kind, "queue", "s q 1", 1, 1, "n", data=data) for data in datas]
        project(QueueProjection(), events)


def audit_messages():
    states, messages = {"s q": QueueAuditState("s q")}, [("s q", f"m{n}") for n in range(ROWS)]
    known = states["s q"].messages
    for _, message in messages:
        known[message] = MessageAuditState(acked=True, attempt=1, taker="", until_us=1, at_us=1)
    run(*audit_repository._save_message_states(states, messages))
    for expected in ROWS, 0:
        known.clear()
        audit_repository.QueueAuditRepository("default").load_message_states(states, messages)
        assert len(known) == expected
        known.clear()
        run(*audit_repository._save_message_states(states, messages))


def sum_shards():
    data = {"id": "op", "before": 0, "after": 1, "v": 1, "shards": 2}
    keys = [counter_key("s", f"c{number}", 1) for number in range(ROWS)]
    events = [StoreEvent("counter.added", "counter", key, 1, 1, "n", data=data) for key in keys]
    project(CounterProjection(), events)
    (sums,) = run(Statement("SELECT value, rows FROM concord_counter_record WHERE shard = 0"))
    assert sums.rows == [(1, 2)] * ROWS


def number_events():
    insert = "INSERT INTO concord_event_row (kind, object, name, version, data)"
    (ids,) = run(
        Statement(f"{insert} SELECT '', 'transaction', n, 1, '{{}}' {SERIES} RETURNING id")
    )
    events = [StoreEvent("", "transaction", "", 1, 1, "n", id=id_, seq=id_) for (id_,) in ids.rows]
    run(*committer._store(events[: ROWS // 2], ROWS))


def prune_buckets():
    run(Statement(f"INSERT INTO concord_queue_bucket (key, start) SELECT n, 'epoch' {SERIES}"))
    run(*QueueProjection().prune())


def prune_deadlocks():
    insert = "INSERT INTO concord_lock_deadlock (at, cycle, victim, rule)"
    run(Statement(f"{insert} SELECT 'epoch', '[]', '', '' {SERIES}"))
    run(*LockProjection().prune())


WORK = {
    "concord_message_record": save_messages,
    "concord_queue_watched": audit_messages,
    "concord_counter_record": sum_shards,
    "concord_event_row": number_events,
    "concord_queue_bucket": prune_buckets,
    "concord_lock_deadlock": prune_deadlocks,
}


def most_rows(node):
    """Return the largest number of rows that one node of an executed plan has examined."""
    if node["Node Type"] == "Bitmap Index Scan":  # It also counts the entries of deleted rows.
        return 0
    rows = node["Actual Rows"] + sum(node[key] for key in node if key.startswith("Rows Removed"))
    return max([rows * node["Actual Loops"], *map(most_rows, node.get("Plans", ()))])


def explain(cursor, statement):
    """Run a statement as a prepared one, and return its plan."""
    sql, values = bind(statement.sql, statement.params)
    cursor.execute(f"PREPARE measured AS {sql.decode()}")
    arguments = f"({', '.join(['%s'] * len(values))})" if values else ""
    cursor.execute(f"EXPLAIN (ANALYZE, FORMAT JSON) EXECUTE measured{arguments}", values)
    plan = cursor.fetchone()[0][0]["Plan"]
    cursor.execute("DEALLOCATE measured")
    return plan


@pytest.mark.cases(ci=1)
@pytest.mark.parametrize("plans", ["force_custom_plan", "force_generic_plan"])
@pytest.mark.parametrize("deleted_batches", [0, 1, 4])
@pytest.mark.parametrize("table", WORK)
def test_batch_is_not_compared_with_every_row(table, deleted_batches, plans, monkeypatch):
    examined, real_run = [], database.run

    def measure_and_run(using, *statements):
        with transaction.atomic():
            examined.extend((most_rows(explain(cursor, each)), each.sql) for each in statements)
            transaction.set_rollback(True)
        return real_run(using, *statements)

    # The transaction keeps autovacuum from correcting the statistics.
    with transaction.atomic(), connection.cursor() as cursor:
        # The fill factor makes few rows occupy as many pages as a large table does.
        cursor.execute(f"TRUNCATE {table}; ALTER TABLE {table} SET (fillfactor = 10)")
        for _ in range(deleted_batches):
            WORK[table]()
            cursor.execute(f"ANALYZE {table}; DELETE FROM {table}")
        cursor.execute(f"ANALYZE {table}; SET LOCAL plan_cache_mode = {plans}")
        monkeypatch.setattr(database, "run", measure_and_run)
        WORK[table]()
        cursor.execute(
            "SELECT name FROM pg_settings WHERE name ~ '^enable_' AND setting <> reset_val"
        )
        assert cursor.fetchall() == [], "later statements are planned as usual"
        transaction.set_rollback(True)

    rows, sql = max(examined)
    assert ROWS <= rows <= 10 * ROWS, sql
