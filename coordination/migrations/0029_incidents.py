"""Adds the table of incidents."""

import django.utils.timezone
from django.db import migrations, models

from coordination.migrations._recorded import RecordedMigration


class Migration(RecordedMigration):
    dependencies = [("coordination", "0028_abort_reason")]
    operations = [
        migrations.CreateModel(
            name="Incident",
            fields=[
                ("id", models.BigAutoField(primary_key=True, serialize=False)),
                ("cause", models.TextField()),
                ("subject", models.TextField(default="")),
                ("status", models.TextField()),
                ("params", models.JSONField(default=dict)),
                ("started_at", models.DateTimeField()),
                ("last_seen_at", models.DateTimeField(default=django.utils.timezone.now)),
                ("ended_at", models.DateTimeField(null=True)),
            ],
            options={
                "db_table": "concord_incident",
                "indexes": [
                    models.Index(fields=["-started_at"], name="concord_incident_started"),
                    models.Index(fields=["ended_at"], name="concord_incident_ended"),
                ],
                "constraints": [
                    models.UniqueConstraint(
                        condition=models.Q(("ended_at__isnull", True)),
                        fields=("cause", "subject"),
                        name="concord_incident_open",
                    )
                ],
            },
        ),
    ]
