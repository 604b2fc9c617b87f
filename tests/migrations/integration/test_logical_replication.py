"""A database is moved by logical replication, with the steps in the manual."""

import json
import os
import subprocess
import sys
from contextlib import contextmanager
from pathlib import Path

import pytest
from django.core.management import call_command
from django.db import connection, transaction

from config.servers import binaries
from coordination import queue
from coordination.health.doctor import sequences
from tests.support.connections.unconfigured_postgresql import unconfigured  # noqa: F401
from tests.support.environment import missing
from tests.support.waiting import until

ROOT = Path(__file__).resolve().parents[3]
SETUP = """
import json, os, django
from django.conf import settings
store = {"BACKEND": "database", "USING": "default", "OPTIONS": {"DEADLINE": 30}}
settings.configure(
    INSTALLED_APPS=["coordination"], SECRET_KEY="x",
    DATABASES={"default": json.loads(os.environ["DATABASE"])},
    COORDINATION={"NODE": "test", "DEFAULT": "database", "STORES": {"database": store}},
)
django.setup()
from django.core.management import call_command
from coordination import counter, lock, queue
from coordination.health.doctor import database
def warnings():
    probe = database.probe("default", database.roles_of("default"))
    assert probe.answered, probe
    return " ".join(message.msg for message in probe.messages if message.id == "concord.W118")
orders = queue("orders")
"""
BEFORE = """
call_command("migrate", verbosity=0)
orders.publish_many(range(50))
"""
DURING = """
orders.ack(orders.reserve(50))
for number in (1, 2, 3):
    orders.publish(number, group="customer")
    counter("visits").add(1)
assert not warnings()
counter("last").add(1)
"""
AFTER = """
assert "concord_queue_seq" in warnings() and "concord_event_id_seq" in warnings(), warnings()
call_command("migrate")
assert not warnings()
orders.publish(4, group="customer")
for number in (1, 2, 3, 4):
    (delivery,) = orders.reserve()
    assert delivery.body == number
    delivery.ack()
assert orders.stats().ready == 0
assert counter("visits").add(1) == 4
queue("new").publish(1)
lock("order").acquire().release()
"""


def run(program, database):
    environment = os.environ | {"DATABASE": json.dumps(database)}
    subprocess.run([sys.executable, "-c", SETUP + program], env=environment, cwd=ROOT, check=True)


def test_groups_keep_their_order_after_a_move(unconfigured):  # noqa: F811
    programs = binaries.postgresql()
    if not (programs / "pg_dump").exists():
        missing("postgresql-client")
    unconfigured.restart_with("wal_level = logical\nwal_retrieve_retry_interval = 100")
    run(BEFORE, unconfigured.database)
    schema = subprocess.check_output([programs / "pg_dump", "--schema-only", unconfigured.url])
    copy_url = unconfigured.url.removesuffix("concord") + "bank_a"
    subprocess.run([programs / "psql", copy_url], input=schema, capture_output=True, check=True)
    with (
        unconfigured.connect(user="admin") as source,
        unconfigured.connect(user="admin", dbname="bank_a") as copy,
    ):
        source.execute("CREATE PUBLICATION move FOR ALL TABLES")
        # Within one server, the subscription cannot create its own slot.
        source.execute("SELECT pg_create_logical_replication_slot('move', 'pgoutput')")
        copy.execute(
            f"CREATE SUBSCRIPTION move CONNECTION '{unconfigured.url}?user=admin' "
            "PUBLICATION move WITH (create_slot = false)"
        )
        copying = "SELECT 1 FROM pg_subscription_rel WHERE srsubstate <> 'r'"
        until(lambda: not copy.execute(copying).fetchall(), within_s=120)
        run(DURING, unconfigured.database)
        until(lambda: copy.execute("SELECT 1 FROM concord_counter WHERE name = 'last'").fetchall())
        copy.execute("DROP SUBSCRIPTION move")

    run(AFTER, unconfigured.database | {"NAME": "bank_a"})


@contextmanager
def rolled_back_cursor():
    """Emptying the tables after a test does not restore their sequences."""
    with connection.cursor() as cursor:
        positions = "SELECT sequencename, min_value, last_value FROM pg_sequences ORDER BY 1"
        before = cursor.execute(positions).fetchall()
        with transaction.atomic():
            yield cursor
            transaction.set_rollback(True)
        assert cursor.execute(positions).fetchall() == before


def lagging(cursor):
    return {found.name: found.highest_stored for found in sequences.find_lagging(cursor)}


@pytest.mark.django_db
def test_migrate_advances_sequences_past_messages_and_packed_history():
    queue("orders", using="database").publish_many([1, 2, 3])
    expected = {"concord_event_id_seq": 10**12 + 2, "concord_lock_grant_id_seq": 10**11}
    with rolled_back_cursor() as cursor:
        assert lagging(cursor) == {}
        cursor.execute("SELECT max(seq) FROM concord_queue_message")
        (expected["concord_queue_seq"],) = cursor.fetchone()
        for name in expected:  # After a restart, the test's rollback also undoes setval().
            cursor.execute(f"ALTER SEQUENCE {name} RESTART")
        cursor.execute(
            "INSERT INTO concord_event_batch "
            "(first_seq, last_seq, newest_us, size, object, offsets, ages, body) "
            "VALUES (1, 3, 0, 2, 'lock', '{0,2}', '{0,0}', %s)",
            [json.dumps({"id": [10**12, 10**12]})],
        )
        cursor.execute(
            "INSERT INTO concord_packed_record (id, source, size, lowest, highest, oldest_at, ids) "
            "VALUES (0, 'concord_lock_grant', 1, 0, 0, now(), int8range(1, %s, '[]'))",
            [10**11],
        )
        assert lagging(cursor) == expected

        call_command("migrate", verbosity=0)

        assert lagging(cursor) == {}


@pytest.mark.django_db
def test_every_sequence_is_checked():
    with rolled_back_cursor() as cursor:
        cursor.execute("SELECT sequencename FROM pg_sequences WHERE sequencename ^@ 'concord_'")
        # A scan of the events may start from the beginning.
        names = {name for (name,) in cursor.fetchall()} - {"concord_event_cap_position"}
        for name in names:
            cursor.execute(f"ALTER SEQUENCE {name} MINVALUE -1 RESTART -1")

        assert set(lagging(cursor)) == names


@pytest.mark.django_db
def test_every_table_can_be_published():
    """Otherwise a publication makes each UPDATE and DELETE of that table fail."""
    with connection.cursor() as cursor:
        cursor.execute("""
            SELECT relname FROM pg_class c WHERE relkind = 'r' AND relname ^@ 'concord_'
                AND relpersistence = 'p' AND relreplident = 'd'
                AND NOT EXISTS (SELECT FROM pg_index WHERE indrelid = c.oid AND indisprimary)""")

        assert cursor.fetchall() == []
