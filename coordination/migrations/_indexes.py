"""The operations of an `OnlineMigration` that add an index to an existing table."""

from django.apps.registry import Apps
from django.db import migrations
from django.db.backends.base.schema import BaseDatabaseSchemaEditor
from django.db.migrations.state import ProjectState

from coordination.migrations._index_builds import build_index
from coordination.migrations._postgresql import exists, has_table
from coordination.migrations._schema_code import RunSchemaCode


class AddIndexOnline(migrations.AddIndex):
    """`AddIndex` that does not block writes on PostgreSQL."""

    def database_forwards(
        self,
        app_label: str,
        schema_editor: BaseDatabaseSchemaEditor,
        from_state: ProjectState,
        to_state: ProjectState,
    ) -> None:
        """Build the index in each database that has the model."""
        if schema_editor.connection.vendor != "postgresql":
            super().database_forwards(app_label, schema_editor, from_state, to_state)
            return
        model = to_state.apps.get_model(app_label, self.model_name)
        if self.allow_migrate_model(schema_editor.connection.alias, model):
            sql = str(self.index.create_sql(model, schema_editor))
            build_index(schema_editor, sql, name=self.index.name, table=model._meta.db_table)


class AddPostgreSQLIndex(RunSchemaCode):
    """Adds an index that belongs to no model and exists only on PostgreSQL."""

    def __init__(self, name: str, *, table: str, definition: str, requires: str = "") -> None:
        """Describe the index.

        Args:
            definition: the SQL that follows `CREATE INDEX name ON table`.
            requires: a function without which the database does not get the index.
        """
        super().__init__(self._create, self._drop, elidable=False)
        self.name = name
        self.table = table
        self._definition = definition
        self._requires = requires

    def describe(self) -> str:
        """Return the heading that `sqlmigrate` prints."""
        return f"Create index {self.name} on {self.table}"

    def _create(self, apps: Apps, schema_editor: BaseDatabaseSchemaEditor) -> None:
        if self._requires and not exists(schema_editor, self._requires):
            return
        if has_table(schema_editor, self.table):
            sql = f"CREATE INDEX {self.name} ON {self.table} {self._definition}"
            build_index(schema_editor, sql, name=self.name, table=self.table)

    def _drop(self, apps: Apps, schema_editor: BaseDatabaseSchemaEditor) -> None:
        if has_table(schema_editor, self.table):
            schema_editor.execute(f"DROP INDEX IF EXISTS {self.name}")
