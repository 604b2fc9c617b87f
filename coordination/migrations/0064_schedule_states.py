"""Lets schedules be paused, be retired, and wait for their earlier runs.

The new columns are nullable or have defaults in the database, because 0.4 does not write them.
"""

from django.apps.registry import Apps
from django.db import migrations, models
from django.db.backends.base.schema import BaseDatabaseSchemaEditor

from coordination.migrations._online import OnlineMigration
from coordination.migrations._schema_code import RunSchemaCode

# Makes 0.4 plan the paused schedules again, because it could never resume them.
END_PAUSES = "UPDATE concord_schedule SET timetable = '' WHERE is_paused"


def end_pauses(apps: Apps, schema_editor: BaseDatabaseSchemaEditor) -> None:
    tables = schema_editor.connection.introspection.table_names()
    if schema_editor.collect_sql or "concord_schedule" in tables:
        schema_editor.execute(END_PAUSES)


class Migration(OnlineMigration):
    dependencies = [("coordination", "0063_durable_commits")]
    locked_tables = ["concord_schedule"]
    operations = [
        migrations.AddField(
            "schedulerow", "is_paused", models.BooleanField(default=False, db_default=False)
        ),
        migrations.AddField("schedulerow", "project", models.TextField(null=True)),
        migrations.AddField("schedulerow", "retired_us", models.BigIntegerField(null=True)),
        migrations.AddField("schedulerow", "unfinished_ids", models.JSONField(null=True)),
        migrations.AlterModelOptions(
            "schedulerow",
            {
                "default_permissions": ("view",),
                "verbose_name": "schedule",
                "verbose_name_plural": "schedules",
            },
        ),
        RunSchemaCode(RunSchemaCode.noop, end_pauses),
    ]
