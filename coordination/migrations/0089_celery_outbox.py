"""Adds the tables of CELERY_OUTBOX, and the results of `@once` to the inbox."""

from django.db import models

from coordination.base.columns import ExactTextField
from coordination.migrations._existing import AddFieldWhereMissing, CreateWhereMissing
from coordination.migrations._functions import ReplaceFunctions
from coordination.migrations._online import OnlineMigration
from coordination.migrations._postgresql import CopyGrants


class Migration(OnlineMigration):
    dependencies = [("coordination", "0088_lapsed_pins")]
    locked_tables = ["concord_inbox"]
    operations = [
        CreateWhereMissing(
            name="CeleryBroker",
            fields=[
                ("node", ExactTextField(max_length=64, primary_key=True, serialize=False)),
                ("server_id", ExactTextField(max_length=255)),
                ("loss_us", models.BigIntegerField()),
            ],
            options={
                "db_table": "concord_celery_broker",
                "default_permissions": (),
            },
        ),
        CreateWhereMissing(
            name="CeleryWorker",
            fields=[
                ("id", ExactTextField(max_length=32, primary_key=True, serialize=False)),
                ("node", ExactTextField(max_length=64)),
                ("worker", ExactTextField(max_length=255)),
                ("queue", ExactTextField(max_length=255)),
                ("since_us", models.BigIntegerField()),
                ("seen_us", models.BigIntegerField()),
                ("prefetch", models.IntegerField()),
                ("claims", models.BooleanField()),
                ("is_receiving", models.BooleanField()),
            ],
            options={
                "db_table": "concord_celery_worker",
                "default_permissions": (),
            },
        ),
        CreateWhereMissing(
            name="CeleryMessage",
            fields=[
                ("id", ExactTextField(max_length=32, primary_key=True, serialize=False)),
                ("node", ExactTextField(max_length=64)),
                ("task_id", ExactTextField(max_length=255)),
                ("task", ExactTextField(max_length=255)),
                ("retries", models.IntegerField()),
                ("queue", ExactTextField(max_length=255)),
                ("priority", models.IntegerField()),
                ("state", ExactTextField(max_length=16)),
                ("payload", models.BinaryField(null=True)),
                ("error", ExactTextField(db_default="", max_length=255)),
                ("sends", models.IntegerField(db_default=0)),
                ("starts", models.IntegerField(db_default=0)),
                ("losses", models.IntegerField(db_default=0)),
                ("crashes", models.IntegerField(db_default=0)),
                ("is_suspect", models.BooleanField(db_default=False)),
                ("may_rerun", models.BooleanField(db_default=False)),
                ("owner", ExactTextField(db_default="", max_length=32)),
                ("copy_id", ExactTextField(db_default="", max_length=32)),
                ("worker", ExactTextField(db_default="", max_length=255)),
                ("previous_worker", ExactTextField(db_default="", max_length=255)),
                ("created_us", models.BigIntegerField()),
                ("eta_us", models.BigIntegerField()),
                ("expires_us", models.BigIntegerField()),
                ("sent_us", models.BigIntegerField(db_default=0)),
                ("started_us", models.BigIntegerField(db_default=0)),
                ("ended_us", models.BigIntegerField(db_default=0)),
                ("due_us", models.BigIntegerField()),
            ],
            options={
                "verbose_name": "Celery task",
                "verbose_name_plural": "Celery tasks",
                "db_table": "concord_celery_message",
                "default_permissions": (),
                "indexes": [
                    models.Index(fields=["node", "state", "due_us"], name="concord_celery_due"),
                    models.Index(
                        fields=["node", "state", "queue", "priority", "created_us"],
                        name="concord_celery_order",
                    ),
                    models.Index(fields=["task_id"], name="concord_celery_task_id"),
                    models.Index(fields=["created_us"], name="concord_celery_created"),
                ],
            },
        ),
        CopyGrants("concord_celery_broker", like="concord_outbox"),
        CopyGrants("concord_celery_worker", like="concord_outbox"),
        CopyGrants("concord_celery_message", like="concord_outbox"),
        AddFieldWhereMissing("inboxrecord", "result", models.BinaryField(null=True)),
        ReplaceFunctions("0089_celery_outbox.sql", requires="concord_inbox_claim"),
    ]
