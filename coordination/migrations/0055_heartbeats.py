"""Adds the heartbeats of projects without Redis.

The table has no model, because a fixture must not carry the processes of another deployment.
"""

from pathlib import Path

from django.apps.registry import Apps
from django.db.backends.base.schema import BaseDatabaseSchemaEditor

from coordination.migrations._online import OnlineMigration
from coordination.migrations._postgresql import COPY_GRANTS, exists
from coordination.migrations._schema_code import RunSchemaCode

FUNCTIONS = Path(__file__).parent / "sql" / "0055_heartbeats.sql"
TABLE = """
CREATE TABLE concord_heartbeat (
    hour timestamptz,
    node text,
    name text,
    sent_at timestamptz,
    report text NOT NULL,
    is_shutdown boolean NOT NULL,
    PRIMARY KEY (hour, node, name, sent_at)
) WITH (autovacuum_vacuum_threshold = 1000, autovacuum_analyze_threshold = 1000,
    vacuum_truncate = false)"""
# If an earlier release has used the database, older sessions may belong to its processes.
RECORD_UPGRADE = """
INSERT INTO concord_cursor (name, seq, epoch) SELECT 'heartbeats_added', 0, ''
WHERE EXISTS (TABLE concord_cursor) OR EXISTS (SELECT FROM pg_stat_activity
    WHERE datname = current_database() AND starts_with(query, '/* concord '))
ON CONFLICT DO NOTHING"""
DROP = """
DROP FUNCTION IF EXISTS concord_heartbeat_save, concord_heartbeat_read;
DROP TABLE concord_heartbeat;
DELETE FROM concord_cursor WHERE name = 'heartbeats_added'"""


def create(apps: Apps, schema_editor: BaseDatabaseSchemaEditor) -> None:
    if not exists(schema_editor, "concord_cursor"):
        return
    if schema_editor.collect_sql or not exists(schema_editor, "concord_heartbeat"):
        schema_editor.execute(TABLE)
        schema_editor.execute(
            COPY_GRANTS.format(table="concord_heartbeat", like="concord_counter"), params=None
        )
        schema_editor.execute(RECORD_UPGRADE)
    schema_editor.execute(FUNCTIONS.read_text(), params=None)


def drop(apps: Apps, schema_editor: BaseDatabaseSchemaEditor) -> None:
    if exists(schema_editor, "concord_heartbeat"):
        schema_editor.execute(DROP, params=None)


class Migration(OnlineMigration):
    dependencies = [("coordination", "0054_task_transitions")]
    operations = [RunSchemaCode(create, drop, elidable=False)]
