"""Adds the table of roll-ups for the history charts."""

from django.db import migrations, models

from coordination.migrations._recorded import RecordedMigration

MEASUREMENTS = (
    "activity",
    "committed",
    "aborted",
    "decide_ms",
    "decide_ms_max",
    "in_doubt",
    "grants",
    "waits",
    "deadlocks",
    "stale_writes",
    "changes",
    "published",
    "acked",
    "sampled_s",
    "backlog",
    "dead",
    "hits",
    "fetched",
    "stale_us",
)


class Migration(RecordedMigration):
    dependencies = [("coordination", "0030_alerts")]
    operations = [
        migrations.CreateModel(
            name="HistoryBucket",
            fields=[
                ("id", models.BigAutoField(primary_key=True, serialize=False)),
                ("primitive", models.TextField()),
                ("key", models.TextField()),
                ("length_s", models.IntegerField()),
                ("start", models.DateTimeField()),
                *((name, models.BigIntegerField(null=True)) for name in MEASUREMENTS),
            ],
            options={
                "db_table": "concord_history",
                "indexes": [
                    models.Index(fields=["length_s", "start"], name="concord_history_start")
                ],
                "constraints": [
                    models.UniqueConstraint(
                        fields=("primitive", "key", "length_s", "start"),
                        name="concord_history_once",
                    )
                ],
            },
        ),
    ]
