"""What is to be removed from caches with a commit."""

from django.db import models
from django.db.models.functions import Now

from coordination.migrations._existing import CreateWhereMissing
from coordination.migrations._recorded import RecordedMigration


class Migration(RecordedMigration):
    dependencies = [("coordination", "0017_write_back")]

    operations = [
        CreateWhereMissing(
            name="CacheRemoval",
            fields=[
                ("id", models.BigAutoField(primary_key=True, serialize=False)),
                ("cache", models.TextField()),
                ("names", models.JSONField()),
                ("token", models.TextField()),
                ("created_at", models.DateTimeField(db_default=Now())),
            ],
            options={"db_table": "concord_cache_removal"},
        ),
    ]
