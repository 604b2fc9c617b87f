"""Adds the groups of `enqueue_many()`, and the column that records a reported failure."""

from django.db import models

from coordination.base.columns import ExactTextField
from coordination.migrations._existing import AddFieldWhereMissing, CreateWhereMissing
from coordination.migrations._online import OnlineMigration
from coordination.migrations._postgresql import CopyGrants


class Migration(OnlineMigration):
    dependencies = [("coordination", "0090_celery_incidents")]
    locked_tables = ["concord_task"]
    operations = [
        AddFieldWhereMissing("taskrow", "reported_at", models.DateTimeField(null=True)),
        CreateWhereMissing(
            name="TaskGroup",
            fields=[
                ("id", ExactTextField(max_length=32, primary_key=True, serialize=False)),
                ("node", ExactTextField(max_length=64)),
                ("task", ExactTextField(max_length=255)),
                ("results_database", ExactTextField(max_length=255)),
                ("size", models.IntegerField()),
                ("then_id", ExactTextField(max_length=32)),
                ("then_call", models.JSONField()),
                ("created_at", models.DateTimeField()),
                ("prunable_at", models.DateTimeField()),
                ("finished_at", models.DateTimeField(null=True)),
                ("failed", models.IntegerField(null=True)),
                ("check_at", models.DateTimeField()),
                ("scanned_to", models.BigIntegerField(default=0)),
            ],
            options={
                "verbose_name": "task group",
                "verbose_name_plural": "task groups",
                "db_table": "concord_task_group",
                "default_permissions": (),
                "indexes": [
                    models.Index(fields=["node", "check_at"], name="concord_task_group_check")
                ],
            },
        ),
        CreateWhereMissing(
            name="TaskPart",
            fields=[
                ("id", models.BigAutoField(primary_key=True, serialize=False)),
                ("group_id", ExactTextField(max_length=32)),
                ("task_id", ExactTextField(max_length=255)),
                ("outcome", models.SmallIntegerField(db_default=0)),
            ],
            options={
                "db_table": "concord_task_part",
                "default_permissions": (),
                "indexes": [
                    models.Index(
                        fields=["group_id", "outcome", "id"], name="concord_task_part_group"
                    ),
                    models.Index(fields=["task_id"], name="concord_task_part_task"),
                ],
            },
        ),
        CopyGrants("concord_task_group", like="concord_outbox"),
        CopyGrants("concord_task_part", like="concord_outbox"),
    ]
