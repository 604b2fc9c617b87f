"""Adds the table for the tracebacks of the project's code."""

from django.db import models

from coordination.migrations._existing import CreateWhereMissing
from coordination.migrations._recorded import RecordedMigration


class Migration(RecordedMigration):
    dependencies = [("coordination", "0040_losses")]
    operations = [
        CreateWhereMissing(
            name="Failure",
            fields=[
                ("id", models.BigAutoField(primary_key=True, serialize=False)),
                ("object", models.TextField()),
                ("name", models.TextField()),
                ("part", models.TextField()),
                ("step", models.TextField()),
                ("attempt", models.IntegerField()),
                ("dead_letter", models.BooleanField()),
                ("worker", models.TextField()),
                ("at", models.DateTimeField()),
                ("detail", models.JSONField()),
            ],
            options={
                "db_table": "concord_failure",
                "default_permissions": (),
                "verbose_name": "failure",
                "verbose_name_plural": "failures",
                "indexes": [
                    models.Index(fields=["name", "part", "id"], name="concord_failure_name"),
                    models.Index(fields=["dead_letter", "at"], name="concord_failure_at"),
                ],
            },
        )
    ]
