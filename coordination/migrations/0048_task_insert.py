"""Lets the statement that publishes a Django task also insert its result row."""

from pathlib import Path

from django.apps.registry import Apps
from django.db.backends.base.schema import BaseDatabaseSchemaEditor

from coordination.migrations._recorded import RecordedMigration
from coordination.migrations._schema_code import RunSchemaCode

SOURCE = Path(__file__).parent / "sql" / "0048_task_insert.sql"


def create(apps: Apps, schema_editor: BaseDatabaseSchemaEditor) -> None:
    if schema_editor.connection.vendor != "postgresql":
        return
    with schema_editor.connection.cursor() as cursor:
        cursor.execute("SELECT to_regproc('concord_queue_publish') IS NOT NULL")
        if cursor.fetchone()[0]:
            cursor.execute(SOURCE.read_text())


def drop(apps: Apps, schema_editor: BaseDatabaseSchemaEditor) -> None:
    if schema_editor.connection.vendor == "postgresql":
        schema_editor.execute("DROP FUNCTION IF EXISTS concord_task_insert")


class Migration(RecordedMigration):
    dependencies = [("coordination", "0047_postponed_messages")]
    operations = [RunSchemaCode(create, drop, elidable=False)]
