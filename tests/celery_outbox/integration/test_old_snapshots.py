"""A backup's snapshot neither slows health and the charts, nor hides a waiting task from them."""

import psycopg
import pytest
from django.db import connection, transaction

from coordination.celery_outbox.operator import unstarted_rows
from coordination.celery_outbox.operator.health_queries import OutboxSymptoms
from coordination.celery_outbox.operator.waiting_tasks import read_backlogs
from coordination.celery_outbox.sweeper import due_times
from tests.support.celery_outbox.stopped_clocks import SECOND_US, numbered, rows

pytestmark = pytest.mark.django_db(transaction=True)

MINUTE_US = 60 * SECOND_US
ENDED = 300
ENTRIES_READ = """
SELECT sum(pg_stat_get_xact_tuples_returned(indexrelid)) FROM pg_index
WHERE indrelid = 'concord_celery_message'::regclass"""


def value(sql):
    with connection.cursor() as cursor:
        cursor.execute(sql)
        return cursor.fetchone()[0]


@pytest.fixture(autouse=True)
def backup(outbox, clocks, monkeypatch):
    """Hold a snapshot, while tasks end."""
    monkeypatch.setattr(unstarted_rows, "_floors", {})
    monkeypatch.setattr(unstarted_rows, "clock", clocks)
    with psycopg.connect(**connection.get_connection_params() | {"context": None}) as reader:
        reader.execute("SET TRANSACTION ISOLATION LEVEL REPEATABLE READ")
        reader.execute("SELECT 1")
        outbox.send(*numbered(ENDED))
        rows().update(state="succeeded", due_us=2**60)
        for _ in range(due_times.OLD_TRANSACTIONS):
            value("SELECT pg_current_xact_id()::text")
        clocks.advance_database(MINUTE_US)
        yield


def look(clocks):
    """Return how many rows health calls unsent, how many the charts call waiting, and the cost."""
    with transaction.atomic():
        value("SELECT set_config('enable_seqscan', 'off', true)")  # as in a large table
        before = value(ENTRIES_READ)
        unsent = OutboxSymptoms("default", clocks.now_us).unsent(after_ms=0)
        backlogs = read_backlogs("default", clocks.now_us).values()
        cost = value(ENTRIES_READ) - before
    return sum(group.rows for group in unsent), sum(each.waiting for each in backlogs), cost


def test_only_the_first_look_reads_the_entries_of_ended_tasks(clocks):
    assert look(clocks)[2] >= ENDED
    assert look(clocks)[2] < 20


def test_waiting_rows_stay_in_view(outbox, clocks):
    look(clocks)
    outbox.save("unsent")
    outbox.send("sent")

    for _ in range(3):
        assert look(clocks)[:2] == (1, 2)
        clocks.advance_database(MINUTE_US)


def test_row_that_commits_late_is_found_within_five_minutes(outbox, clocks):
    look(clocks)
    outbox.save("late")
    rows("late").update(due_us=clocks.now_us - 5 * MINUTE_US)

    clocks.now_s += 300

    assert look(clocks)[:2] == (1, 1)
