"""Lets health checks find the locks whose waiters have timed out."""

from django.db import migrations, models

from coordination.migrations._recorded import RecordedMigration


class Migration(RecordedMigration):
    dependencies = [("coordination", "0041_failures")]
    operations = [
        migrations.AddField("lockrecord", "timed_out_at", models.DateTimeField(null=True)),
        migrations.AddIndex(
            "lockrecord",
            models.Index(
                fields=["timed_out_at"],
                condition=models.Q(timed_out_at__isnull=False),
                name="concord_lockrec_timeout",
            ),
        ),
    ]
