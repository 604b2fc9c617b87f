"""Adds the tables of the Celery API's handled and rejected calls."""

from django.db import models

from coordination.base.columns import ExactTextField
from coordination.migrations._existing import CreateWhereMissing
from coordination.migrations._online import OnlineMigration
from coordination.migrations._postgresql import CopyGrants, RunPostgreSQL

# Release 0.9 does not know the cause, and would never close the incident.
END_INCIDENTS = """
UPDATE concord_incident SET ended_at = last_seen_at
WHERE ended_at IS NULL AND cause = 'calls_rejected'"""


class Migration(OnlineMigration):
    dependencies = [("coordination", "0097_celery_beats")]
    operations = [
        CreateWhereMissing(
            name="HandledCall",
            fields=[
                ("id", ExactTextField(max_length=32, primary_key=True, serialize=False)),
                ("expires_ms", models.BigIntegerField()),
            ],
            options={
                "db_table": "concord_handled_call",
                "default_permissions": (),
                "indexes": [
                    models.Index(fields=["expires_ms"], name="concord_handled_call_expiry")
                ],
            },
        ),
        CreateWhereMissing(
            name="RejectedCall",
            fields=[
                ("id", ExactTextField(max_length=160, primary_key=True, serialize=False)),
                ("node", ExactTextField(max_length=64)),
                ("task", ExactTextField(max_length=64)),
                ("sender", ExactTextField(max_length=64)),
                ("reason", models.TextField()),
                ("rejected_ms", models.BigIntegerField()),
            ],
            options={
                "db_table": "concord_rejected_call",
                "default_permissions": (),
            },
        ),
        CopyGrants("concord_handled_call", like="concord_outbox"),
        CopyGrants("concord_rejected_call", like="concord_outbox"),
        RunPostgreSQL("", END_INCIDENTS, requires="concord_incident"),
    ]
