"""Lets the event cap work for a role that has only USAGE and SELECT on sequences."""

from pathlib import Path

from django.apps.registry import Apps
from django.db.backends.base.schema import BaseDatabaseSchemaEditor

from coordination.migrations._recorded import RecordedMigration
from coordination.migrations._schema_code import RunSchemaCode

SQL = Path(__file__).parent / "sql"


def replace(apps: Apps, schema_editor: BaseDatabaseSchemaEditor) -> None:
    _run(schema_editor, (SQL / "0045_event_cap_grants.sql").read_text())


def restore(apps: Apps, schema_editor: BaseDatabaseSchemaEditor) -> None:
    earlier = (SQL / "0035_event_cap.sql").read_text()
    functions = earlier.partition("CREATE OR REPLACE FUNCTION concord_event_cap_trigger")[0]
    _run(schema_editor, f"{functions}DROP FUNCTION IF EXISTS concord_event_cap_advance")


def _run(schema_editor: BaseDatabaseSchemaEditor, statements: str) -> None:
    connection = schema_editor.connection
    if connection.vendor != "postgresql":
        return
    # Only the current schema is listed, so a tenant's migration leaves the shared functions alone.
    if "concord_event_row" in connection.introspection.table_names():
        schema_editor.execute(statements, params=None)


class Migration(RecordedMigration):
    dependencies = [("coordination", "0044_chosen_messages")]
    operations = [RunSchemaCode(replace, restore, elidable=False)]
