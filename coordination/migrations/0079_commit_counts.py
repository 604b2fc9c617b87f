"""Counts commits by name and error, including those that fail before they are recorded."""

from django.db import models

from coordination.migrations._existing import CreateWhereMissing
from coordination.migrations._online import OnlineMigration
from coordination.migrations._postgresql import CopyGrants

TABLE = "concord_commit_count"


class Migration(OnlineMigration):
    dependencies = [("coordination", "0078_cache_updates")]
    operations = [
        CreateWhereMissing(
            name="CommitCount",
            fields=[
                (
                    "id",
                    models.BigAutoField(
                        auto_created=True, primary_key=True, serialize=False, verbose_name="ID"
                    ),
                ),
                ("width_s", models.IntegerField()),
                ("bucket", models.DateTimeField()),
                ("is_observed", models.BooleanField()),
                ("name", models.TextField()),
                ("ending", models.TextField()),
                ("error", models.TextField()),
                ("count", models.BigIntegerField()),
                ("deadlocks", models.BigIntegerField()),
                ("total_ms", models.BigIntegerField()),
                ("longest_ms", models.BigIntegerField()),
                ("last_ms", models.BigIntegerField()),
                ("last_gid", models.TextField()),
            ],
            options={
                "db_table": TABLE,
                "default_permissions": (),
                "constraints": [
                    models.UniqueConstraint(
                        fields=("width_s", "bucket", "is_observed", "name", "ending", "error"),
                        name="concord_commit_count_key",
                    )
                ],
            },
        ),
        CopyGrants(TABLE, like="concord_transaction"),
    ]
