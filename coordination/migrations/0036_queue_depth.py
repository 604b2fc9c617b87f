"""Keeps running counts of each queue's messages, and bounds the work on expired messages.

Triggers maintain the table concord_queue_depth, so it is also right while processes of an earlier
release are running. Like an index, it has no model: a dump must leave it out, because loading the
messages counts them again. A migration that rebuilds concord_queue_message on SQLite drops the
triggers, and has to create them again.
"""

import re
from pathlib import Path

from django.apps.registry import Apps
from django.db.backends.base.base import BaseDatabaseWrapper
from django.db.backends.base.schema import BaseDatabaseSchemaEditor

from coordination.migrations._recorded import RecordedMigration
from coordination.migrations._schema_code import RunSchemaCode

SOURCES = Path(__file__).parent / "sql"
REPLACED_FUNCTIONS = re.compile(
    r"CREATE OR REPLACE FUNCTION concord_queue_(?:tidy|free|bring_on|reserve)\(.*?END \$\$;",
    re.DOTALL,
)

SQLITE_TABLE = """
CREATE TABLE IF NOT EXISTS concord_queue_depth (
    queue_id integer PRIMARY KEY,
    ready integer NOT NULL,
    delayed integer NOT NULL,
    grouped integer NOT NULL,
    in_flight integer NOT NULL)"""
SQLITE_UPSERT = """
ON CONFLICT (queue_id) DO UPDATE SET
    ready = ready + excluded.ready, delayed = delayed + excluded.delayed,
    grouped = grouped + excluded.grouped, in_flight = in_flight + excluded.in_flight"""
SQLITE_ADD = """
INSERT INTO concord_queue_depth VALUES ({row}.queue_id, {sign}({row}.stage = 0),
    {sign}({row}.stage = 1), {sign}({row}.stage IN (2, 3)), {sign}({row}.stage = 4))"""
ADD_NEW = SQLITE_ADD.format(row="NEW", sign="+") + SQLITE_UPSERT
SUBTRACT_OLD = SQLITE_ADD.format(row="OLD", sign="-") + SQLITE_UPSERT
SQLITE_TRIGGERS = {
    "insert": ("INSERT", ADD_NEW),
    "update": ("UPDATE OF queue_id, stage", f"{SUBTRACT_OLD}; {ADD_NEW}"),
    "delete": ("DELETE", SUBTRACT_OLD),
}

# Adds the difference between the messages and their counts. One statement sees both at the same
# instant, so it needs no lock and may be repeated.
COUNT_EXISTING = """
INSERT INTO concord_queue_depth (queue_id, ready, delayed, grouped, in_flight)
SELECT queue_id, sum(ready), sum(delayed), sum(grouped), sum(in_flight) FROM (
    SELECT queue_id,
        count(*) FILTER (WHERE stage = 0) AS ready,
        count(*) FILTER (WHERE stage = 1) AS delayed,
        count(*) FILTER (WHERE stage IN (2, 3)) AS grouped,
        count(*) FILTER (WHERE stage = 4) AS in_flight
    FROM concord_queue_message GROUP BY queue_id
    UNION ALL SELECT queue_id, -ready, -delayed, -grouped, -in_flight FROM concord_queue_depth
) AS parts GROUP BY queue_id"""


def create(apps: Apps, schema_editor: BaseDatabaseSchemaEditor) -> None:
    connection = schema_editor.connection
    if not _has_queues(connection):
        return
    if connection.vendor == "postgresql":
        schema_editor.execute((SOURCES / "0036_queue_depth.sql").read_text(), params=None)
        return
    schema_editor.execute(SQLITE_TABLE)
    for name, (event, body) in SQLITE_TRIGGERS.items():
        schema_editor.execute(
            f"CREATE TRIGGER IF NOT EXISTS concord_queue_depth_{name} "
            f"AFTER {event} ON concord_queue_message BEGIN {body}; END"
        )


def count_existing(apps: Apps, schema_editor: BaseDatabaseSchemaEditor) -> None:
    connection = schema_editor.connection
    if _has_queues(connection):
        is_sqlite = connection.vendor == "sqlite"
        schema_editor.execute(COUNT_EXISTING + (SQLITE_UPSERT if is_sqlite else ""))


def drop(apps: Apps, schema_editor: BaseDatabaseSchemaEditor) -> None:
    connection = schema_editor.connection
    if "concord_queue_depth" not in connection.introspection.table_names():
        return
    if connection.vendor == "postgresql":
        earlier = (SOURCES / "0009_queues.sql").read_text()
        for function in REPLACED_FUNCTIONS.findall(earlier):
            schema_editor.execute(function, params=None)
        schema_editor.execute(
            "DROP FUNCTION IF EXISTS concord_queue_track_depth, concord_queue_merge_depths, "
            "concord_queue_next_of_group CASCADE"
        )
    else:
        for name in SQLITE_TRIGGERS:
            schema_editor.execute(f"DROP TRIGGER IF EXISTS concord_queue_depth_{name}")
    schema_editor.execute("DROP TABLE concord_queue_depth")


def _has_queues(connection: BaseDatabaseWrapper) -> bool:
    # Only the current schema is listed, so a tenant's migration leaves the shared table alone.
    if "concord_queue_message" not in connection.introspection.table_names():
        return False
    if connection.vendor != "postgresql":
        return connection.vendor == "sqlite"
    # Without Concord's router, the tables also exist in databases that are no store.
    with connection.cursor() as cursor:
        cursor.execute("SELECT to_regproc('concord_queue_reserve') IS NOT NULL")
        return bool(cursor.fetchone()[0])


class Migration(RecordedMigration):
    # The triggers are committed first, so that queues are not locked while they are counted.
    atomic = False
    dependencies = [("coordination", "0035_event_cap")]
    operations = [
        RunSchemaCode(create, drop, atomic=True, elidable=False),
        RunSchemaCode(count_existing, RunSchemaCode.noop, elidable=False),
    ]
