"""Makes the reason of an abort name the participant that voted no, not one that was skipped."""

from pathlib import Path

from django.apps.registry import Apps
from django.db.backends.base.schema import BaseDatabaseSchemaEditor

from coordination.migrations._recorded import RecordedMigration
from coordination.migrations._schema_code import RunSchemaCode

SOURCE = Path(__file__).parent / "sql" / "0028_abort_reason.sql"


def create(apps: Apps, schema_editor: BaseDatabaseSchemaEditor) -> None:
    connection = schema_editor.connection
    if connection.vendor != "postgresql":
        return
    with connection.cursor() as cursor:
        cursor.execute("SELECT to_regproc('concord_vote') IS NOT NULL")
        if cursor.fetchone()[0]:
            cursor.execute(SOURCE.read_text())


class Migration(RecordedMigration):
    dependencies = [("coordination", "0027_counter_event_names")]
    operations = [RunSchemaCode(create, RunSchemaCode.noop, elidable=False)]
