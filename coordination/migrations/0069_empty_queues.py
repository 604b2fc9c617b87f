"""Lets the observer and health skip empty queues."""

from django.db import migrations, models

from coordination.migrations._indexes import AddIndexOnline
from coordination.migrations._online import OnlineMigration


class Migration(OnlineMigration):
    dependencies = [("coordination", "0068_next_attempts")]
    locked_tables = ["concord_queue_record"]
    operations = [
        migrations.AddField("queuerecord", "is_dormant", models.BooleanField(db_default=False)),
        AddIndexOnline(
            "queuerecord",
            models.Index(
                fields=["key"],
                condition=models.Q(ready__gt=0) | models.Q(dead__gt=0),
                name="concord_queuerec_held",
            ),
        ),
    ]
