"""Adds what the Celery outbox knows of brokers and purges, and why it has settled a message."""

from django.db import models

from coordination.base.columns import ExactTextField
from coordination.migrations._existing import AddFieldWhereMissing, CreateWhereMissing
from coordination.migrations._online import OnlineMigration
from coordination.migrations._postgresql import CopyGrants


class Migration(OnlineMigration):
    dependencies = [("coordination", "0092_unused_functions")]
    locked_tables = ["concord_celery_message", "concord_celery_worker", "concord_celery_broker"]
    operations = [
        CreateWhereMissing(
            name="CeleryPurge",
            fields=[
                ("id", ExactTextField(max_length=32, primary_key=True, serialize=False)),
                ("node", ExactTextField(max_length=64)),
                ("broker", ExactTextField(max_length=32)),
                ("queue", ExactTextField(max_length=255)),
                ("purged_us", models.BigIntegerField()),
            ],
            options={
                "db_table": "concord_celery_purge",
                "default_permissions": (),
            },
        ),
        CopyGrants("concord_celery_purge", like="concord_outbox"),
        AddFieldWhereMissing(
            "celerymessage", "broker", ExactTextField(db_default="", max_length=32)
        ),
        AddFieldWhereMissing(
            "celerymessage", "reason", ExactTextField(db_default="", max_length=32)
        ),
        AddFieldWhereMissing("celerymessage", "seen_us", models.BigIntegerField(db_default=0)),
        AddFieldWhereMissing(
            "celeryworker", "broker", ExactTextField(db_default="", max_length=32)
        ),
        AddFieldWhereMissing("celerybroker", "evictions", models.BigIntegerField(db_default=0)),
        AddFieldWhereMissing("celerybroker", "eviction_us", models.BigIntegerField(db_default=0)),
        AddFieldWhereMissing("celerybroker", "since_us", models.BigIntegerField(db_default=0)),
        AddFieldWhereMissing("celerybroker", "seen_us", models.BigIntegerField(db_default=0)),
        AddFieldWhereMissing(
            "celerybroker", "same_as", ExactTextField(db_default="", max_length=32)
        ),
    ]
