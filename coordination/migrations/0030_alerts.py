"""Adds the table of alert deliveries, and names the admin's models so that they are translated."""

from django.db import migrations, models

from coordination.migrations._recorded import RecordedMigration


def _named(model: str, name: str, **options: object) -> migrations.AlterModelOptions:
    names = {"verbose_name": name, "verbose_name_plural": f"{name}s"}
    return migrations.AlterModelOptions(name=model, options={**names, **options})


class Migration(RecordedMigration):
    dependencies = [("coordination", "0029_incidents")]
    operations = [
        migrations.CreateModel(
            name="AlertDelivery",
            fields=[
                ("id", models.UUIDField(primary_key=True, serialize=False)),
                (
                    "incident",
                    models.ForeignKey(
                        db_constraint=False,
                        db_index=False,
                        on_delete=models.CASCADE,
                        related_name="deliveries",
                        to="coordination.incident",
                    ),
                ),
                ("channel", models.TextField()),
                ("event", models.TextField()),
                ("state", models.TextField()),
                ("attempts", models.IntegerField(db_default=0)),
                ("due_at", models.DateTimeField()),
                ("ended_at", models.DateTimeField(null=True)),
                ("error", models.TextField(db_default="")),
            ],
            options={
                "db_table": "concord_alert_delivery",
                "indexes": [
                    models.Index(
                        condition=models.Q(("state", "pending")),
                        fields=["channel", "due_at"],
                        name="concord_alert_due",
                    )
                ],
                "constraints": [
                    models.UniqueConstraint(
                        fields=("incident", "channel", "event"), name="concord_alert_once"
                    )
                ],
            },
        ),
        _named("cacherecord", "cache record"),
        _named("counterrecord", "counter record"),
        _named("lockrecord", "lock record"),
        _named("lockgrant", "lock grant"),
        _named("queuerecord", "queue record"),
        _named("messagerecord", "message record"),
        _named("queuesweep", "bulk operation"),
        _named(
            "transaction",
            "transaction",
            permissions=[("resolve_transaction", "Can retry and resolve transactions in doubt")],
        ),
    ]
