"""Adds the keys and holds of unique tasks, and leaves unique and stopped tasks out of batches."""

from django.db import models

from coordination.base.columns import ExactTextField
from coordination.migrations._existing import CreateWhereMissing
from coordination.migrations._functions import ReplaceFunctions
from coordination.migrations._online import OnlineMigration
from coordination.migrations._postgresql import CopyGrants


class Migration(OnlineMigration):
    dependencies = [("coordination", "0082_prefetched_tasks")]
    operations = [
        CreateWhereMissing(
            name="TaskKey",
            fields=[
                ("task_id", ExactTextField(max_length=255, primary_key=True, serialize=False)),
                ("digest", ExactTextField(max_length=64)),
                ("due_ms", models.BigIntegerField()),
                ("priority", models.IntegerField()),
                ("expires_ms", models.BigIntegerField()),
            ],
            options={
                "db_table": "concord_task_key",
                "default_permissions": (),
                "indexes": [
                    models.Index(fields=["digest", "due_ms"], name="concord_task_key_digest"),
                    models.Index(fields=["expires_ms"], name="concord_task_key_expires"),
                ],
            },
        ),
        CopyGrants("concord_task_key", like="concord_task"),
        CreateWhereMissing(
            name="TaskHold",
            fields=[
                ("id", ExactTextField(max_length=255, primary_key=True, serialize=False)),
                ("task_id", ExactTextField(max_length=255)),
                ("expires_ms", models.BigIntegerField()),
            ],
            options={
                "db_table": "concord_task_hold",
                "default_permissions": (),
                "indexes": [models.Index(fields=["task_id"], name="concord_task_hold_task")],
            },
        ),
        CopyGrants("concord_task_hold", like="concord_task"),
        ReplaceFunctions("0083_unique_tasks.sql", requires="concord_task_start"),
    ]
