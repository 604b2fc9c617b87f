"""Lets tasks be cancelled, retried and scheduled.

The new columns have defaults in the database, because running processes do not write them.
"""

from django.db import migrations, models

from coordination.base.columns import ExactTextField
from coordination.migrations._functions import ReplaceFunctions
from coordination.migrations._indexes import AddIndexOnline
from coordination.migrations._online import OnlineMigration
from coordination.migrations._postgresql import CopyGrants


class Migration(OnlineMigration):
    dependencies = [("coordination", "0057_packed_history")]
    locked_tables = ["concord_task"]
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
        CopyGrants("concord_schedule", like="concord_counter"),
        migrations.AddField(
            "taskrow", "is_cancelled", models.BooleanField(default=False, db_default=False)
        ),
        migrations.AddField("taskrow", "retries", models.IntegerField(default=0, db_default=0)),
        migrations.AddField(
            "taskrow", "has_obsolete_message", models.BooleanField(default=False, db_default=False)
        ),
        AddIndexOnline(
            "taskrow",
            models.Index(
                fields=["enqueued_at"],
                condition=models.Q(finished_at=None) | models.Q(has_obsolete_message=True),
                name="concord_task_open",
            ),
        ),
        ReplaceFunctions("0058_task_control.sql", requires="concord_task_start"),
    ]
