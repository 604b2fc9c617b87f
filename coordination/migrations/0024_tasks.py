"""What became of Django's tasks that are messages of queues."""

from django.db import migrations, models

from coordination.base.columns import ExactTextField
from coordination.migrations._recorded import RecordedMigration


class Migration(RecordedMigration):
    dependencies = [("coordination", "0023_lock_functions")]
    operations = [
        migrations.CreateModel(
            name="TaskRow",
            fields=[
                ("id", ExactTextField(max_length=255, primary_key=True, serialize=False)),
                ("call", models.JSONField()),
                ("status", models.TextField()),
                ("enqueued_at", models.DateTimeField()),
                ("started_at", models.DateTimeField(null=True)),
                ("last_attempted_at", models.DateTimeField(null=True)),
                ("finished_at", models.DateTimeField(null=True)),
                ("workers", models.JSONField()),
                ("errors", models.JSONField()),
                ("value", models.JSONField(null=True)),
                ("receipt", models.TextField()),
                ("is_last", models.BooleanField()),
                ("heard_until", models.DateTimeField(null=True)),
                ("forget_at", models.DateTimeField()),
            ],
            options={
                "db_table": "concord_task",
                "indexes": [models.Index(fields=["forget_at"], name="concord_task_forget")],
            },
        ),
    ]
