"""Figures that only grow, and an index that nobody uses."""

from django.db import migrations, models

from coordination.migrations._recorded import RecordedMigration


class Migration(RecordedMigration):
    dependencies = [("coordination", "0021_functions")]
    operations = [
        migrations.CreateModel(
            name="Total",
            fields=[
                ("name", models.TextField(primary_key=True, serialize=False)),
                ("value", models.BigIntegerField()),
            ],
            options={"db_table": "concord_total"},
        ),
        # They are listed in the order of their events.
        migrations.RemoveIndex(model_name="intervention", name="concord_intervention_at"),
    ]
