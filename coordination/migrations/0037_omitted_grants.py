"""Lets a lock grant's row count the grants before it that have no row."""

from django.db import migrations, models

from coordination.migrations._recorded import RecordedMigration


class Migration(RecordedMigration):
    dependencies = [("coordination", "0036_queue_depth")]
    operations = [
        migrations.AddField("lockgrant", "omitted", models.IntegerField(default=0, db_default=0))
    ]
