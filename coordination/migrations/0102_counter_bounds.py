"""Saves a counter's bounds with it. An existing counter gets them at its next write with bounds."""

from django.db import models, router
from django.db.backends.base.schema import BaseDatabaseSchemaEditor
from django.db.migrations.state import ProjectState

from coordination.migrations._existing import AddFieldWhereMissing
from coordination.migrations._functions import ReplaceFunctions
from coordination.migrations._online import OnlineMigration
from coordination.migrations._postgresql import exists

TABLE = "concord_counter"


class AddBound(AddFieldWhereMissing):
    """Adds the column wherever the counters' functions read it, and drops it after them."""

    def database_forwards(
        self,
        app_label: str,
        schema_editor: BaseDatabaseSchemaEditor,
        from_state: ProjectState,
        to_state: ProjectState,
    ) -> None:
        if _has_functions(schema_editor):
            schema_editor.execute(f"ALTER TABLE {TABLE} ADD IF NOT EXISTS {self.name} bigint")
        else:
            super().database_forwards(app_label, schema_editor, from_state, to_state)

    def database_backwards(
        self,
        app_label: str,
        schema_editor: BaseDatabaseSchemaEditor,
        from_state: ProjectState,
        to_state: ProjectState,
    ) -> None:
        if not _has_functions(schema_editor):
            super().database_backwards(app_label, schema_editor, from_state, to_state)

    def late_drops(self, schema_editor: BaseDatabaseSchemaEditor) -> list[str]:
        drop = f"ALTER TABLE {TABLE} DROP IF EXISTS {self.name}"
        return [drop] if _has_functions(schema_editor) else []


def _has_functions(schema_editor: BaseDatabaseSchemaEditor) -> bool:
    """Return whether this is a PostgreSQL store, even a former one that gets no new columns."""
    is_migrated = router.allow_migrate(schema_editor.connection.alias, "coordination")
    return is_migrated and exists(schema_editor, "concord_counter_change")


class Migration(OnlineMigration):
    dependencies = [("coordination", "0101_cache_changed_fields")]
    locked_tables = [TABLE]
    operations = [
        AddBound("counterrow", "minimum", models.BigIntegerField(null=True)),
        AddBound("counterrow", "maximum", models.BigIntegerField(null=True)),
        ReplaceFunctions("0102_counter_bounds.sql", requires="concord_counter_change"),
    ]
