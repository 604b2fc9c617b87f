"""Adds the table in which Celery beats report."""

from django.db import models

from coordination.base.columns import ExactTextField
from coordination.migrations._existing import CreateWhereMissing
from coordination.migrations._online import OnlineMigration
from coordination.migrations._postgresql import CopyGrants, RunPostgreSQL

# Release 0.8 does not know the cause, and would never close the incident.
END_INCIDENTS = """
UPDATE concord_incident SET ended_at = last_seen_at
WHERE ended_at IS NULL AND cause = 'celery_beat_stopped'"""


class Migration(OnlineMigration):
    dependencies = [("coordination", "0096_celery_statistics")]
    operations = [
        CreateWhereMissing(
            name="CeleryBeat",
            fields=[
                ("id", ExactTextField(max_length=32, primary_key=True, serialize=False)),
                ("node", ExactTextField(max_length=64)),
                ("schedule", models.TextField()),
                ("scheduler", ExactTextField(max_length=255)),
                ("process", ExactTextField(max_length=255)),
                ("predecessor", ExactTextField(db_default="", max_length=32)),
                ("started_us", models.BigIntegerField()),
                ("advanced_us", models.BigIntegerField()),
                ("reported_us", models.BigIntegerField()),
            ],
            options={
                "db_table": "concord_celery_beat",
                "default_permissions": (),
            },
        ),
        CopyGrants("concord_celery_beat", like="concord_outbox"),
        RunPostgreSQL("", END_INCIDENTS, requires="concord_incident"),
    ]
