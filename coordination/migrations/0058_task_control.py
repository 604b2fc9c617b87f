"""Lets tasks be cancelled, retried and scheduled.

The new columns have defaults in the database, because running processes do not write them.
"""

from importlib import import_module

from django.apps.registry import Apps
from django.db import migrations, models
from django.db.backends.base.schema import BaseDatabaseSchemaEditor

from coordination.columns import ExactTextField
from coordination.migrations._functions import ReplaceFunctions
from coordination.migrations._schema_code import RunSchemaCode

COPY_GRANTS = import_module("coordination.migrations.0050_postgresql_holds").COPY_GRANTS


def copy_grants(apps: Apps, schema_editor: BaseDatabaseSchemaEditor) -> None:
    connection = schema_editor.connection
    if connection.vendor != "postgresql":
        return
    if {"concord_counter", "concord_schedule"} <= set(connection.introspection.table_names()):
        schema_editor.execute(COPY_GRANTS.format(table="concord_schedule"), params=None)


class Migration(migrations.Migration):
    dependencies = [("coordination", "0057_packed_history")]
    operations = [
        migrations.CreateModel(
            name="ScheduleRow",
            fields=[
                ("name", ExactTextField(max_length=255, primary_key=True, serialize=False)),
                ("timetable", models.TextField()),
                ("confirmed_us", models.BigIntegerField(default=0)),
                ("next_run_us", models.BigIntegerField()),
                ("last_run_us", models.BigIntegerField(null=True)),
                ("last_result_id", models.TextField(default="")),
                ("error", models.TextField(default="")),
            ],
            options={"db_table": "concord_schedule", "default_permissions": ()},
        ),
        RunSchemaCode(copy_grants, RunSchemaCode.noop, elidable=False),
        migrations.AddField(
            "taskrow", "is_cancelled", models.BooleanField(default=False, db_default=False)
        ),
        migrations.AddField("taskrow", "retries", models.IntegerField(default=0, db_default=0)),
        migrations.AddField(
            "taskrow", "has_obsolete_message", models.BooleanField(default=False, db_default=False)
        ),
        migrations.AddIndex(
            "taskrow",
            models.Index(
                fields=["enqueued_at"],
                condition=models.Q(finished_at=None) | models.Q(has_obsolete_message=True),
                name="concord_task_open",
            ),
        ),
        ReplaceFunctions("0058_task_control.sql", requires="concord_task_start"),
    ]
