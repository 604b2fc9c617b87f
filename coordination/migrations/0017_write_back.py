"""How far the journals of write-back caches have come into each database, and what it refused."""

from django.db import models
from django.db.models.functions import Now

from coordination.base.columns import ExactTextField, UniqueTextConstraint
from coordination.migrations._existing import CreateWhereMissing
from coordination.migrations._recorded import RecordedMigration


def _id() -> models.BigAutoField[int, int]:
    return models.BigAutoField(
        auto_created=True, primary_key=True, serialize=False, verbose_name="ID"
    )


class Migration(RecordedMigration):
    dependencies = [("coordination", "0016_nested")]
    operations = [
        CreateWhereMissing(
            name="CacheWatermark",
            fields=[
                ("id", _id()),
                ("journal", ExactTextField(max_length=255)),
                ("shard", models.SmallIntegerField()),
                ("token", models.BigIntegerField(default=0)),
                ("number", models.BigIntegerField(default=0)),
                ("at_us", models.BigIntegerField(default=0)),
                ("written", models.BigIntegerField(default=0)),
                ("lost", models.BigIntegerField(default=0)),
            ],
            options={
                "db_table": "concord_cache_watermark",
                "constraints": [
                    models.UniqueConstraint(
                        fields=("journal", "shard"), name="concord_cache_watermark_shard"
                    )
                ],
            },
        ),
        CreateWhereMissing(
            name="CacheDeadLetter",
            fields=[
                ("id", _id()),
                ("journal", ExactTextField(max_length=255)),
                ("shard", models.SmallIntegerField()),
                ("key", ExactTextField()),
                ("number", models.BigIntegerField()),
                ("payload", models.BinaryField(null=True)),
                ("reason", models.TextField()),
                ("attempts", models.SmallIntegerField(default=1)),
                ("refused_at", models.DateTimeField(db_default=Now())),
            ],
            options={
                "db_table": "concord_cache_dead_letter",
                "constraints": [
                    UniqueTextConstraint(
                        fields=("journal", "key"), name="concord_cache_dead_letter_key"
                    )
                ],
            },
        ),
    ]
