"""Adds the table that records which messages have taken effect in a database."""

from pathlib import Path

from django.apps.registry import Apps
from django.db import models
from django.db.backends.base.schema import BaseDatabaseSchemaEditor

from coordination.migrations._existing import CreateWhereMissing
from coordination.migrations._recorded import RecordedMigration
from coordination.migrations._schema_code import RunSchemaCode

SOURCE = Path(__file__).parent / "sql" / "0046_inbox.sql"


def create(apps: Apps, schema_editor: BaseDatabaseSchemaEditor) -> None:
    if schema_editor.connection.vendor != "postgresql":
        return
    with schema_editor.connection.cursor() as cursor:
        cursor.execute("SELECT to_regclass('concord_inbox') IS NOT NULL")
        if cursor.fetchone()[0]:
            cursor.execute(SOURCE.read_text())


def drop(apps: Apps, schema_editor: BaseDatabaseSchemaEditor) -> None:
    if schema_editor.connection.vendor == "postgresql":
        schema_editor.execute("DROP FUNCTION IF EXISTS concord_inbox_claim")


class Migration(RecordedMigration):
    dependencies = [("coordination", "0045_event_cap_grants")]
    operations = [
        CreateWhereMissing(
            name="InboxRecord",
            fields=[
                ("key", models.UUIDField(primary_key=True, serialize=False)),
                ("published_us", models.BigIntegerField()),
                ("forget_at", models.DateTimeField()),
            ],
            options={
                "db_table": "concord_inbox",
                "default_permissions": (),
                "indexes": [models.Index(fields=["forget_at"], name="concord_inbox_forget")],
            },
        ),
        RunSchemaCode(create, drop, elidable=False),
    ]
