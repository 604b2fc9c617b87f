"""Quotes counter names with spaces in event names, where a shard number may follow the name."""

from pathlib import Path

from django.apps.registry import Apps
from django.db.backends.base.schema import BaseDatabaseSchemaEditor

from coordination.migrations._recorded import RecordedMigration
from coordination.migrations._schema_code import RunSchemaCode

SOURCE = Path(__file__).parent / "sql" / "0027_counter_event_names.sql"


def create(apps: Apps, schema_editor: BaseDatabaseSchemaEditor) -> None:
    connection = schema_editor.connection
    if connection.vendor != "postgresql":
        return
    with connection.cursor() as cursor:
        cursor.execute("SELECT to_regproc('concord_counter_write') IS NOT NULL")
        if cursor.fetchone()[0]:
            cursor.execute(SOURCE.read_text())


class Migration(RecordedMigration):
    dependencies = [("coordination", "0026_task_table")]
    operations = [RunSchemaCode(create, RunSchemaCode.noop, elidable=False)]
