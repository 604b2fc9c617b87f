"""Keeps PostgreSQL functions fast while a table grows from empty. No table or row changes."""

from pathlib import Path

from django.apps.registry import Apps
from django.db.backends.base.schema import BaseDatabaseSchemaEditor

from coordination.migrations._recorded import RecordedMigration
from coordination.migrations._schema_code import RunSchemaCode

SOURCE = Path(__file__).parent / "sql" / "0038_index_plans.sql"


def create(apps: Apps, schema_editor: BaseDatabaseSchemaEditor) -> None:
    if schema_editor.connection.vendor == "postgresql":
        schema_editor.execute(SOURCE.read_text(), params=None)


def drop(apps: Apps, schema_editor: BaseDatabaseSchemaEditor) -> None:
    # The other functions return the same results as before, so they can stay as they are.
    if schema_editor.connection.vendor == "postgresql":
        schema_editor.execute("DROP FUNCTION IF EXISTS concord_counter_clean_up")


class Migration(RecordedMigration):
    dependencies = [("coordination", "0037_omitted_grants")]
    operations = [RunSchemaCode(create, drop, elidable=False)]
