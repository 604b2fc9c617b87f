"""Makes a lock's calls independent of the length of its queue, and adds the waiters' heartbeat."""

from pathlib import Path

from django.apps.registry import Apps
from django.db import migrations, models
from django.db.backends.base.schema import BaseDatabaseSchemaEditor

from coordination.migrations._recorded import RecordedMigration
from coordination.migrations._schema_code import RunSchemaCode

SOURCE = Path(__file__).parent / "sql" / "0034_lock_waiters.sql"
# The replaced functions have kept their signatures, and work without the indexes.
DROP = """
DROP INDEX IF EXISTS concord_lock_claim_queue, concord_lock_claim_holders;
DROP FUNCTION IF EXISTS concord_lock_heartbeat, concord_lock_expire;
"""


def create(apps: Apps, schema_editor: BaseDatabaseSchemaEditor) -> None:
    _run(schema_editor, SOURCE.read_text())


def drop(apps: Apps, schema_editor: BaseDatabaseSchemaEditor) -> None:
    _run(schema_editor, DROP)


def _run(schema_editor: BaseDatabaseSchemaEditor, statements: str) -> None:
    connection = schema_editor.connection
    # Only the current schema is listed, so a tenant's migration leaves the shared tables alone.
    if connection.vendor != "postgresql" or (
        "concord_lock_claim" not in connection.introspection.table_names()
    ):
        return
    with connection.cursor() as cursor:
        cursor.execute("SELECT to_regproc('concord_lock_acquire') IS NOT NULL")
        if cursor.fetchone()[0]:
            cursor.execute(statements)


def _partial_index(name: str, order: str, *, waiting: bool) -> migrations.AddIndex:
    index = models.Index(
        fields=["lock_id", order], condition=models.Q(token__isnull=waiting), name=name
    )
    return migrations.AddIndex(model_name="lockclaim", index=index)


class Migration(RecordedMigration):
    dependencies = [("coordination", "0033_event_batches")]
    operations = [
        migrations.SeparateDatabaseAndState(
            state_operations=[
                _partial_index("concord_lock_claim_queue", "position", waiting=True),
                _partial_index("concord_lock_claim_holders", "token", waiting=False),
            ]
        ),
        RunSchemaCode(create, drop, elidable=False),
    ]
