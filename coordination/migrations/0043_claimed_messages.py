"""Lets a transaction remember its signed prepare messages, so that a replay costs no attempt."""

from django.db import migrations, models

from coordination.migrations._recorded import RecordedMigration


class Migration(RecordedMigration):
    dependencies = [("coordination", "0042_lock_timeouts")]
    operations = [
        migrations.AddField("transaction", "claimed_messages", models.JSONField(null=True))
    ]
