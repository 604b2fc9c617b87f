"""Makes PostgreSQL triggers independent of the search path, which a restore leaves empty."""

from pathlib import Path

from django.apps.registry import Apps
from django.db.backends.base.schema import BaseDatabaseSchemaEditor

from coordination.migrations._recorded import RecordedMigration
from coordination.migrations._schema_code import RunSchemaCode

SOURCE = Path(__file__).parent / "sql" / "0039_trigger_schemas.sql"


def replace(apps: Apps, schema_editor: BaseDatabaseSchemaEditor) -> None:
    connection = schema_editor.connection
    if connection.vendor != "postgresql":
        return
    # Only the current schema is listed, so a tenant's migration leaves the shared functions alone.
    if "concord_event_row" in connection.introspection.table_names():
        schema_editor.execute(SOURCE.read_text(), params=None)


class Migration(RecordedMigration):
    dependencies = [("coordination", "0038_index_plans")]
    operations = [RunSchemaCode(replace, RunSchemaCode.noop, elidable=False)]
