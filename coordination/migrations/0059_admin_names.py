"""Gives the models in the admin the names that the dashboard uses. No table changes."""

from django.db import migrations

from coordination.migrations._online import OnlineMigration


class Migration(OnlineMigration):
    dependencies = [
        ("coordination", "0058_task_control"),
    ]

    operations = [
        migrations.AlterModelOptions(
            name="branch",
            options={
                "verbose_name": "transaction branch",
                "verbose_name_plural": "transaction branches",
            },
        ),
        migrations.AlterModelOptions(
            name="cacherecord",
            options={"verbose_name": "cache", "verbose_name_plural": "caches"},
        ),
        migrations.AlterModelOptions(
            name="counterrecord",
            options={"verbose_name": "counter", "verbose_name_plural": "counters"},
        ),
        migrations.AlterModelOptions(
            name="lockgrant",
            options={"verbose_name": "lock history entry", "verbose_name_plural": "lock history"},
        ),
        migrations.AlterModelOptions(
            name="lockrecord",
            options={"verbose_name": "lock", "verbose_name_plural": "locks"},
        ),
        migrations.AlterModelOptions(
            name="lockrow",
            options={"verbose_name": "stored lock"},
        ),
        migrations.AlterModelOptions(
            name="messagerecord",
            options={"verbose_name": "message", "verbose_name_plural": "messages"},
        ),
        migrations.AlterModelOptions(
            name="queuerecord",
            options={"verbose_name": "queue", "verbose_name_plural": "queues"},
        ),
    ]
