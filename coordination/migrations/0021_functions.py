"""Functions of transactions and queues in PostgreSQL as they are by now."""

from pathlib import Path

from django.apps.registry import Apps
from django.db.backends.base.schema import BaseDatabaseSchemaEditor

from coordination.migrations._recorded import RecordedMigration
from coordination.migrations._schema_code import RunSchemaCode

SOURCES = Path(__file__).parent / "sql"
FILES = {
    "concord_claim": "0002_transactions.sql",
    "concord_queue_settle": "0009_queues.sql",
}
"""By one of them. Their tables do not tell: without our router those are in every database."""


def create(apps: Apps, schema_editor: BaseDatabaseSchemaEditor) -> None:
    connection = schema_editor.connection
    if connection.vendor != "postgresql":
        return
    with connection.cursor() as cursor:
        for function, file in FILES.items():
            cursor.execute("SELECT to_regproc(%s) IS NOT NULL", [function])
            if cursor.fetchone()[0]:
                cursor.execute((SOURCES / file).read_text())


class Migration(RecordedMigration):
    dependencies = [("coordination", "0020_cache_records")]
    operations = [RunSchemaCode(create, RunSchemaCode.noop, elidable=True)]
