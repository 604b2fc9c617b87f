"""Lets counters be deleted. After the reverse, a deleted counter is one that was reset."""

from django.apps.registry import Apps
from django.db import migrations, models, router
from django.db.backends.base.schema import BaseDatabaseSchemaEditor

from coordination.migrations._functions import ReplaceFunctions
from coordination.migrations._online import OnlineMigration
from coordination.migrations._postgresql import CopyGrants, exists
from coordination.migrations._schema_code import RunSchemaCode


def create_in_former_store(apps: Apps, schema_editor: BaseDatabaseSchemaEditor) -> None:
    model = apps.get_model("coordination", "CounterTombstone")
    if _is_former_store(schema_editor, model):
        schema_editor.create_model(model)


def drop_in_former_store(apps: Apps, schema_editor: BaseDatabaseSchemaEditor) -> None:
    model = apps.get_model("coordination", "CounterTombstone")
    if _is_former_store(schema_editor, model):
        schema_editor.delete_model(model)


def _is_former_store(schema_editor: BaseDatabaseSchemaEditor, model: type[models.Model]) -> bool:
    """Return whether a router keeps the table out of a database whose functions need it."""
    is_allowed = router.allow_migrate_model(schema_editor.connection.alias, model)
    return not is_allowed and exists(schema_editor, "concord_counter_change")


class Migration(OnlineMigration):
    dependencies = [("coordination", "0065_newer_incidents")]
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
        RunSchemaCode(create_in_former_store, drop_in_former_store, elidable=False),
        CopyGrants("concord_counter_tombstone", like="concord_counter"),
        ReplaceFunctions("0066_counter_deletion.sql", requires="concord_counter_change"),
    ]
