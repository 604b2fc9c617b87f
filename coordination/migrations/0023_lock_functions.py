"""Functions of locks in PostgreSQL as they are by now."""

from pathlib import Path

from django.apps.registry import Apps
from django.db.backends.base.schema import BaseDatabaseSchemaEditor

from coordination.migrations._recorded import RecordedMigration
from coordination.migrations._schema_code import RunSchemaCode

SOURCE = Path(__file__).parent / "sql" / "0004_locks.sql"


def create(apps: Apps, schema_editor: BaseDatabaseSchemaEditor) -> None:
    connection = schema_editor.connection
    if connection.vendor != "postgresql":
        return
    with connection.cursor() as cursor:
        # Where a store was named only after the tables were due, neither is there.
        cursor.execute("SELECT to_regproc('concord_lock_acquire') IS NOT NULL")
        if cursor.fetchone()[0]:
            cursor.execute(SOURCE.read_text())


class Migration(RecordedMigration):
    dependencies = [("coordination", "0022_totals")]
    operations = [RunSchemaCode(create, RunSchemaCode.noop, elidable=True)]
