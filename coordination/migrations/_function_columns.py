"""The migration operation that adds a column which Concord's PostgreSQL functions use."""

from django.db import models, router
from django.db.backends.base.schema import BaseDatabaseSchemaEditor
from django.db.migrations.state import ProjectState

from coordination.migrations._existing import AddFieldWhereMissing
from coordination.migrations._postgresql import exists


class AddFunctionColumn(AddFieldWhereMissing):
    """Adds a nullable bigint wherever the function `requires` is."""

    def __init__(self, model_name: str, name: str, *, table: str, requires: str) -> None:
        super().__init__(model_name, name, models.BigIntegerField(null=True))
        self._table = table
        self._requires = requires

    def database_forwards(
        self,
        app_label: str,
        schema_editor: BaseDatabaseSchemaEditor,
        from_state: ProjectState,
        to_state: ProjectState,
    ) -> None:
        if self._has_functions(schema_editor):
            schema_editor.execute(f"ALTER TABLE {self._table} ADD IF NOT EXISTS {self.name} bigint")
        else:
            super().database_forwards(app_label, schema_editor, from_state, to_state)

    def database_backwards(
        self,
        app_label: str,
        schema_editor: BaseDatabaseSchemaEditor,
        from_state: ProjectState,
        to_state: ProjectState,
    ) -> None:
        if self._has_functions(schema_editor):
            schema_editor.execute(f"ALTER TABLE {self._table} DROP IF EXISTS {self.name}")
        else:
            super().database_backwards(app_label, schema_editor, from_state, to_state)

    def _has_functions(self, schema_editor: BaseDatabaseSchemaEditor) -> bool:
        """Return whether this is a PostgreSQL store, even a former one that gets no new columns."""
        is_migrated = router.allow_migrate(schema_editor.connection.alias, "coordination")
        return is_migrated and exists(schema_editor, self._requires)
