"""Lets a task's row show its progress, a request to stop, and the times of its attempts."""

from django.db import migrations, models

from coordination.migrations._online import OnlineMigration


class Migration(OnlineMigration):
    dependencies = [("coordination", "0080_lock_pins")]
    locked_tables = ["concord_task"]
    operations = [
        migrations.AddField("taskrow", "progress", models.JSONField(null=True)),
        migrations.AddField("taskrow", "stop_request", models.TextField(null=True)),
        migrations.AddField("taskrow", "attempts", models.JSONField(null=True)),
    ]
