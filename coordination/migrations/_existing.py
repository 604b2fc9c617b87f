"""Creating tables that may be there, or that only PostgreSQL can have.

When a database becomes a store's later on, its migrations behind 0002 are made again, for the tables
that stores need. Those that every database has are there by then.
"""

from django.db import migrations
from django.db.backends.base.schema import BaseDatabaseSchemaEditor
from django.db.migrations.state import ProjectState

from coordination.migrations._inventory import Inventory


class CreateWhereMissing(migrations.CreateModel):
    """`CreateModel` that leaves a table alone which stands already."""

    def database_forwards(
        self,
        app_label: str,
        schema_editor: BaseDatabaseSchemaEditor,
        from_state: ProjectState,
        to_state: ProjectState,
    ) -> None:
        """Create the table unless there is one."""
        table = str(self.options["db_table"])
        if table not in schema_editor.connection.introspection.table_names():
            super().database_forwards(app_label, schema_editor, from_state, to_state)


class AddFieldWhereMissing(migrations.AddField):
    """`AddField` for a table that `CreateWhereMissing` may have left alone."""

    def database_forwards(
        self,
        app_label: str,
        schema_editor: BaseDatabaseSchemaEditor,
        from_state: ProjectState,
        to_state: ProjectState,
    ) -> None:
        """Add the column unless the table has it."""
        model = to_state.apps.get_model(app_label, self.model_name)
        inventory = Inventory(schema_editor.connection)
        if schema_editor.collect_sql or not inventory.has_effect(self, model):
            super().database_forwards(app_label, schema_editor, from_state, to_state)


class CreateInPostgreSQL(migrations.CreateModel):
    """`CreateModel` of what other databases neither need nor can have, such as COLLATE "C"."""

    def database_forwards(
        self,
        app_label: str,
        schema_editor: BaseDatabaseSchemaEditor,
        from_state: ProjectState,
        to_state: ProjectState,
    ) -> None:
        """Create the table in PostgreSQL."""
        if schema_editor.connection.vendor == "postgresql":
            super().database_forwards(app_label, schema_editor, from_state, to_state)

    def database_backwards(
        self,
        app_label: str,
        schema_editor: BaseDatabaseSchemaEditor,
        from_state: ProjectState,
        to_state: ProjectState,
    ) -> None:
        """Delete it there."""
        if schema_editor.connection.vendor == "postgresql":
            super().database_backwards(app_label, schema_editor, from_state, to_state)
