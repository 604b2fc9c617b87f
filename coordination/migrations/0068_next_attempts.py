"""Records a task's next attempt, and adds the function by which due times are indexed."""

from django.db import migrations, models

from coordination.migrations._functions import ReplaceFunctions
from coordination.migrations._online import OnlineMigration


class Migration(OnlineMigration):
    dependencies = [("coordination", "0067_queue_repair")]
    locked_tables = ["concord_task"]
    operations = [
        migrations.AddField("taskrow", "next_attempt_at", models.DateTimeField(null=True)),
        ReplaceFunctions("0068_task_due.sql", requires="concord_task"),
    ]
