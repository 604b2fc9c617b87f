"""Lets a task's row say that its worker has only prefetched it, so that a crash leaves no error."""

from django.db import migrations, models

from coordination.migrations._functions import ReplaceFunctions
from coordination.migrations._online import OnlineMigration


class Migration(OnlineMigration):
    dependencies = [("coordination", "0081_task_progress")]
    locked_tables = ["concord_task"]
    operations = [
        migrations.AddField("taskrow", "is_prefetched", models.BooleanField(null=True)),
        ReplaceFunctions("0082_prefetched_tasks.sql", requires="concord_task_start"),
    ]
