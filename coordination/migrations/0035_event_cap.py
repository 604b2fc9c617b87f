"""Caps the event table of PostgreSQL, which grew without bound unless an observer ran."""

from pathlib import Path

from django.apps.registry import Apps
from django.db.backends.base.schema import BaseDatabaseSchemaEditor

from coordination.migrations._recorded import RecordedMigration
from coordination.migrations._schema_code import RunSchemaCode

SOURCE = Path(__file__).parent / "sql" / "0035_event_cap.sql"
DROP = """
DROP TRIGGER IF EXISTS concord_event_cap ON concord_event_row;
DROP FUNCTION IF EXISTS concord_event_cap_trigger, concord_event_cap, concord_event_gap_add;
DROP SEQUENCE IF EXISTS concord_event_cap_position;
"""


def create(apps: Apps, schema_editor: BaseDatabaseSchemaEditor) -> None:
    _run(schema_editor, SOURCE.read_text())


def drop(apps: Apps, schema_editor: BaseDatabaseSchemaEditor) -> None:
    _run(schema_editor, DROP)


def _run(schema_editor: BaseDatabaseSchemaEditor, statements: str) -> None:
    connection = schema_editor.connection
    if connection.vendor != "postgresql":
        return
    with connection.cursor() as cursor:
        cursor.execute("SELECT to_regclass('concord_event_row') IS NOT NULL")
        if cursor.fetchone()[0]:
            cursor.execute(statements)


class Migration(RecordedMigration):
    dependencies = [("coordination", "0034_lock_waiters")]
    operations = [RunSchemaCode(create, drop, elidable=False)]
