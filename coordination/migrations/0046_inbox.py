"""Adds the table that records which messages have taken effect in a database."""

from django.db import migrations, models

from coordination.migrations._existing import CreateWhereMissing


class Migration(migrations.Migration):
    dependencies = [("coordination", "0045_event_cap_grants")]
    operations = [
        CreateWhereMissing(
            name="InboxRecord",
            fields=[
                ("key", models.UUIDField(primary_key=True, serialize=False)),
                ("published_us", models.BigIntegerField()),
                ("forget_at", models.DateTimeField()),
            ],
            options={
                "db_table": "concord_inbox",
                "default_permissions": (),
                "indexes": [models.Index(fields=["forget_at"], name="concord_inbox_forget")],
            },
        )
    ]
