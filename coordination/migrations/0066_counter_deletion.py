"""Lets counters be deleted. After the reverse, a deleted counter is one that was reset."""

from django.db import migrations, models

from coordination.migrations._functions import ReplaceFunctions
from coordination.migrations._online import OnlineMigration
from coordination.migrations._postgresql import CopyGrants


class Migration(OnlineMigration):
    dependencies = [("coordination", "0065_format_version")]
    operations = [
        migrations.CreateModel(
            name="CounterTombstone",
            fields=[
                ("name", models.TextField(primary_key=True, serialize=False)),
                ("value", models.BigIntegerField()),
                ("version", models.BigIntegerField()),
                ("at_us", models.BigIntegerField()),
            ],
            options={
                "db_table": "concord_counter_tombstone",
                "default_permissions": (),
                "indexes": [models.Index(fields=["at_us"], name="concord_counter_deleted_at")],
            },
        ),
        CopyGrants("concord_counter_tombstone", like="concord_counter"),
        ReplaceFunctions("0066_counter_deletion.sql", requires="concord_counter_change"),
    ]
