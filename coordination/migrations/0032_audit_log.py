"""Adds the audit log, and the triggers that make it append-only.

Migration 0106 copies earlier interventions into it.
"""

from pathlib import Path

from django.apps.registry import Apps
from django.db import models
from django.db.backends.base.schema import BaseDatabaseSchemaEditor

from coordination.migrations._existing import CreateWhereMissing
from coordination.migrations._recorded import RecordedMigration
from coordination.migrations._schema_code import RunSchemaCode

SOURCE = Path(__file__).parent / "sql" / "0032_audit_log.sql"
TEXTS = (
    "status",
    "action",
    "object",
    "name",
    "actor",
    "entry_point",
    "address",
    "reason",
    "error",
    "source",
    "key_id",
    "previous",
    "digest",
)


def create(apps: Apps, schema_editor: BaseDatabaseSchemaEditor) -> None:
    connection = schema_editor.connection
    if connection.vendor != "postgresql":
        return
    # Only the current schema is listed, so a tenant's migration leaves the shared table alone.
    if "concord_audit_entry" in connection.introspection.table_names():
        schema_editor.execute(SOURCE.read_text(), params=None)


def drop(apps: Apps, schema_editor: BaseDatabaseSchemaEditor) -> None:
    connection = schema_editor.connection
    if connection.vendor != "postgresql":
        return
    if "concord_audit_entry" in connection.introspection.table_names():
        schema_editor.execute("DROP FUNCTION IF EXISTS concord_audit_append_only() CASCADE")


class Migration(RecordedMigration):
    dependencies = [("coordination", "0031_history")]
    operations = [
        CreateWhereMissing(
            name="AuditEntry",
            fields=[
                ("number", models.BigIntegerField(primary_key=True, serialize=False)),
                ("at", models.DateTimeField()),
                (
                    "intent",
                    models.OneToOneField(
                        db_constraint=False,
                        null=True,
                        on_delete=models.DO_NOTHING,
                        related_name="result",
                        to="coordination.auditentry",
                    ),
                ),
                *((name, models.TextField()) for name in TEXTS),
                ("before", models.JSONField(default=dict)),
                ("after", models.JSONField(default=dict)),
            ],
            options={
                "db_table": "concord_audit_entry",
                "verbose_name": "audit log entry",
                "verbose_name_plural": "audit log entries",
                "default_permissions": ("view",),
                "indexes": [
                    models.Index(fields=["at"], name="concord_audit_at"),
                    models.Index(fields=["source"], name="concord_audit_source"),
                ],
            },
        ),
        CreateWhereMissing(
            name="AuditHead",
            fields=[
                ("id", models.SmallIntegerField(primary_key=True, serialize=False)),
                ("number", models.BigIntegerField()),
                ("seal", models.TextField()),
            ],
            options={"db_table": "concord_audit_head", "default_permissions": ()},
        ),
        RunSchemaCode(create, drop, elidable=False),
    ]
