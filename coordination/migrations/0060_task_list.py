"""Lets the dashboard and the admin list the newest and the failed tasks without reading all."""

from django.db import migrations, models

from coordination.migrations._indexes import AddIndexOnline
from coordination.migrations._online import OnlineMigration


class Migration(OnlineMigration):
    dependencies = [("coordination", "0059_admin_names")]
    operations = [
        migrations.AlterModelOptions(
            "taskrow", {"verbose_name": "task", "verbose_name_plural": "tasks"}
        ),
        AddIndexOnline(
            "taskrow", models.Index(fields=["enqueued_at"], name="concord_task_enqueued")
        ),
        AddIndexOnline(
            "taskrow",
            models.Index(
                fields=["is_cancelled", "enqueued_at"],
                condition=models.Q(status="FAILED"),
                name="concord_task_failed",
            ),
        ),
    ]
