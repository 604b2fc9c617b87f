"""Lets counters be deleted. After the reverse, a deleted counter is one that was reset."""

from django.db import migrations, models, router
from django.db.backends.base.schema import BaseDatabaseSchemaEditor
from django.db.migrations.state import ProjectState

from coordination.migrations._functions import ReplaceFunctions
from coordination.migrations._online import OnlineMigration
from coordination.migrations._postgresql import CopyGrants, exists

TABLE = "concord_counter_tombstone"


class CreateTombstones(migrations.CreateModel):
    """Creates the table wherever the counters' functions read it."""

    def database_forwards(
        self,
        app_label: str,
        schema_editor: BaseDatabaseSchemaEditor,
        from_state: ProjectState,
        to_state: ProjectState,
    ) -> None:
        if not _has_functions(schema_editor):
            super().database_forwards(app_label, schema_editor, from_state, to_state)
        elif schema_editor.collect_sql or not exists(schema_editor, TABLE):
            schema_editor.create_model(to_state.apps.get_model(app_label, self.name))

    def database_backwards(
        self,
        app_label: str,
        schema_editor: BaseDatabaseSchemaEditor,
        from_state: ProjectState,
        to_state: ProjectState,
    ) -> None:
        if _has_functions(schema_editor):
            schema_editor.execute(f"DROP TABLE IF EXISTS {TABLE}")
        else:
            super().database_backwards(app_label, schema_editor, from_state, to_state)


def _has_functions(schema_editor: BaseDatabaseSchemaEditor) -> bool:
    """Return whether this is a PostgreSQL store, even a former one that gets no new tables."""
    is_migrated = router.allow_migrate(schema_editor.connection.alias, "coordination")
    return is_migrated and exists(schema_editor, "concord_counter_change")


class Migration(OnlineMigration):
    dependencies = [("coordination", "0065_newer_incidents")]
    operations = [
        CreateTombstones(
            name="CounterTombstone",
            fields=[
                ("name", models.TextField(primary_key=True, serialize=False)),
                ("value", models.BigIntegerField()),
                ("version", models.BigIntegerField()),
                ("at_us", models.BigIntegerField()),
            ],
            options={
                "db_table": TABLE,
                "default_permissions": (),
                "indexes": [models.Index(fields=["at_us"], name="concord_counter_deleted_at")],
            },
        ),
        CopyGrants(TABLE, like="concord_counter"),
        ReplaceFunctions("0066_counter_deletion.sql", requires="concord_counter_change"),
    ]
