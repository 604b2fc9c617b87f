"""Separates postponed Celery runs from failed ones, and lets health see drops and failed sends."""

from django.apps.registry import Apps
from django.db import models
from django.db.backends.base.schema import BaseDatabaseSchemaEditor

from coordination.migrations._existing import AddFieldWhereMissing
from coordination.migrations._indexes import AddPostgreSQLIndex
from coordination.migrations._online import OnlineMigration
from coordination.migrations._postgresql import RunPostgreSQL
from coordination.migrations._schema_code import RunSchemaCode

TABLE = "concord_celery_message"
# Every index on the state begins with the node. Without its value, the whole table would be read.
OF_ANY_NODE = f"""node = ANY (ARRAY(
    WITH RECURSIVE nodes (name) AS (
        SELECT min(node) FROM {TABLE}
        UNION ALL
        SELECT (SELECT min(node) FROM {TABLE} WHERE node > name) FROM nodes WHERE name IS NOT NULL)
    SELECT name FROM nodes))"""  # noqa: S608
# Release 0.9 does not know the cause, and would never close the incident.
END_INCIDENTS = """
UPDATE concord_incident SET ended_at = last_seen_at
WHERE ended_at IS NULL AND cause = 'celery_beat_failing'"""


def update(schema_editor: BaseDatabaseSchemaEditor, changes: str, *, where: str) -> None:
    connection = schema_editor.connection
    if TABLE in connection.introspection.table_names():
        if connection.vendor == "postgresql":
            where += f" AND {OF_ANY_NODE}"
        schema_editor.execute(f"UPDATE {TABLE} SET {changes} WHERE {where}")  # noqa: S608


def mark_postponed(apps: Apps, schema_editor: BaseDatabaseSchemaEditor) -> None:
    changes = "state = 'postponed', error = '', failure = NULL"
    update(schema_editor, changes, where="state = 'retried' AND error = 'Retry'")


def mark_retried(apps: Apps, schema_editor: BaseDatabaseSchemaEditor) -> None:
    update(schema_editor, "state = 'retried', error = 'Retry'", where="state = 'postponed'")


class Migration(OnlineMigration):
    dependencies = [("coordination", "0102_celery_repeats")]
    locked_tables = ["concord_celery_beat"]
    operations = [
        AddFieldWhereMissing("celerybeat", "failures", models.TextField(null=True)),
        RunSchemaCode(mark_postponed, mark_retried),
        RunPostgreSQL("", END_INCIDENTS, requires="concord_incident"),
        AddPostgreSQLIndex(
            "concord_celery_dropped",
            table=TABLE,
            definition="(node, reason, queue, ended_us) "
            "WHERE state = 'discarded' AND reason IN ('purged', 'queue_limit')",
        ),
    ]
