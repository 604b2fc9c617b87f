"""Read models of caches."""

from django.db import migrations, models

from coordination.migrations._recorded import RecordedMigration


class Migration(RecordedMigration):
    dependencies = [("coordination", "0019_cache_removals")]
    operations = [
        migrations.CreateModel(
            name="CacheRecord",
            fields=[
                ("key", models.TextField(primary_key=True, serialize=False)),
                ("name", models.TextField()),
                ("policy", models.TextField()),
                ("address", models.TextField()),
                ("max_staleness_ms", models.IntegerField()),
                ("seen_at", models.DateTimeField(null=True)),
                ("heard_at", models.DateTimeField(null=True)),
                ("hits", models.BigIntegerField(default=0)),
                ("fetched", models.BigIntegerField(default=0)),
                ("absent", models.BigIntegerField(default=0)),
                ("above", models.BigIntegerField(default=0)),
                ("compared", models.BigIntegerField(default=0)),
                ("gaps", models.BigIntegerField(default=0)),
                ("gap_at", models.DateTimeField(null=True)),
                ("processes", models.JSONField(default=dict)),
                ("journal", models.JSONField(null=True)),
                ("found", models.IntegerField(default=0)),
                ("disputed", models.TextField(default="")),
            ],
            options={"db_table": "concord_cache_record"},
        ),
        migrations.CreateModel(
            name="CacheBucket",
            fields=[
                (
                    "id",
                    models.BigAutoField(
                        auto_created=True, primary_key=True, serialize=False, verbose_name="ID"
                    ),
                ),
                ("key", models.TextField()),
                ("start", models.DateTimeField()),
                ("hits", models.BigIntegerField()),
                ("fetched", models.BigIntegerField()),
                ("absent", models.BigIntegerField()),
                ("stale_us", models.BigIntegerField()),
                ("error_us", models.BigIntegerField()),
                ("bound_us", models.BigIntegerField()),
                ("lag_us", models.BigIntegerField()),
            ],
            options={
                "db_table": "concord_cache_bucket",
                "constraints": [
                    models.UniqueConstraint(
                        fields=("key", "start"), name="concord_cachebucket_once"
                    )
                ],
            },
        ),
    ]
