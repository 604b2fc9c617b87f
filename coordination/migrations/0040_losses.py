"""Adds the reports of lost data, and the marks that show when a database went back in time."""

from django.db import migrations, models

from coordination.migrations._recorded import RecordedMigration


class Migration(RecordedMigration):
    dependencies = [
        ("coordination", "0039_trigger_schemas"),
    ]

    operations = [
        migrations.CreateModel(
            name="StoreMark",
            fields=[
                ("name", models.TextField(primary_key=True, serialize=False)),
                ("mark", models.BigIntegerField()),
            ],
            options={
                "db_table": "concord_store_mark",
                "default_permissions": (),
            },
        ),
        migrations.CreateModel(
            name="LossReport",
            fields=[
                ("id", models.BigAutoField(primary_key=True, serialize=False)),
                ("store", models.TextField()),
                ("kind", models.TextField()),
                ("key", models.TextField()),
                ("since", models.DateTimeField(null=True)),
                ("until", models.DateTimeField()),
                ("lost", models.JSONField(default=dict)),
                ("unproven", models.JSONField(default=list)),
                ("names", models.JSONField(default=list)),
                (
                    "found_at",
                    models.DateTimeField(
                        db_default=models.Func(
                            function="clock_timestamp", output_field=models.DateTimeField()
                        )
                    ),
                ),
                ("acknowledged_at", models.DateTimeField(null=True)),
                ("acknowledged_by", models.TextField(db_default="")),
                ("acknowledged_reason", models.TextField(db_default="")),
            ],
            options={
                "db_table": "concord_loss",
                "default_permissions": (),
                "indexes": [
                    models.Index(
                        condition=models.Q(("acknowledged_at__isnull", True)),
                        fields=["store", "id"],
                        name="concord_loss_open",
                    )
                ],
                "constraints": [
                    models.UniqueConstraint(
                        fields=("store", "kind", "key"), name="concord_loss_once"
                    )
                ],
            },
        ),
    ]
