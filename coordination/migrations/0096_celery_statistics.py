"""Adds the rollups behind the summary of Celery tasks, and the history of Celery's queues."""

from django.db import models

from coordination.base.columns import ExactTextField
from coordination.migrations._existing import AddFieldWhereMissing, CreateWhereMissing
from coordination.migrations._online import OnlineMigration
from coordination.migrations._postgresql import CopyGrants

MEASUREMENTS = ("runs", "failures", "started", "wait_ms", "wait_ms_max", "oldest_ms")


class Migration(OnlineMigration):
    dependencies = [("coordination", "0095_celery_failures")]
    locked_tables = ["concord_history"]
    operations = [
        CreateWhereMissing(
            name="CeleryRollup",
            fields=[
                ("id", ExactTextField(max_length=32, primary_key=True, serialize=False)),
                ("node", ExactTextField(max_length=64)),
                ("outcome", ExactTextField(max_length=16)),
                ("from_us", models.BigIntegerField()),
                ("until_us", models.BigIntegerField()),
                ("tallies", models.TextField()),
            ],
            options={
                "db_table": "concord_celery_rollup",
                "default_permissions": (),
                "indexes": [
                    models.Index(
                        fields=["node", "outcome", "until_us"], name="concord_celery_rollup_end"
                    )
                ],
            },
        ),
        CopyGrants("concord_celery_rollup", like="concord_outbox"),
        *(
            AddFieldWhereMissing("historybucket", name, models.BigIntegerField(null=True))
            for name in MEASUREMENTS
        ),
    ]
