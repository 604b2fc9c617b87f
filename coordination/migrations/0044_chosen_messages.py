"""Lets a bulk queue operation cover a chosen set of messages."""

import re
from pathlib import Path

from django.apps.registry import Apps
from django.db import migrations, models
from django.db.backends.base.schema import BaseDatabaseSchemaEditor

from coordination.migrations._recorded import RecordedMigration
from coordination.migrations._schema_code import RunSchemaCode

SOURCE = Path(__file__).parent / "sql" / "0044_chosen_messages.sql"
REPLACED_FUNCTION = re.compile(
    r"CREATE OR REPLACE FUNCTION concord_queue_sweep\(.*?\$\$;", re.DOTALL
)


def create(apps: Apps, schema_editor: BaseDatabaseSchemaEditor) -> None:
    connection = schema_editor.connection
    if connection.vendor != "postgresql":
        return
    with connection.cursor() as cursor:
        cursor.execute("SELECT to_regproc('concord_queue_told') IS NOT NULL")
        if cursor.fetchone()[0]:
            cursor.execute(SOURCE.read_text())


def drop(apps: Apps, schema_editor: BaseDatabaseSchemaEditor) -> None:
    if schema_editor.connection.vendor != "postgresql":
        return
    with schema_editor.connection.cursor() as cursor:
        cursor.execute("SELECT to_regproc('concord_queue_bulk_step') IS NOT NULL")
        if cursor.fetchone()[0]:
            (earlier,) = REPLACED_FUNCTION.findall(SOURCE.with_name("0009_queues.sql").read_text())
            cursor.execute(f"{earlier} DROP FUNCTION concord_queue_bulk_step")


class Migration(RecordedMigration):
    dependencies = [("coordination", "0043_claimed_messages")]
    operations = [
        migrations.AddField("queuesweep", "chosen", models.TextField(null=True)),
        migrations.AddField("queuesweep", "chosen_cursor", models.TextField(null=True)),
        RunSchemaCode(create, drop, elidable=False),
    ]
