"""Migration operations that drop a table or a column wherever it exists.

The routers cannot tell that, because they may have changed since it was created.
"""

from django.db import migrations
from django.db.backends.base.schema import BaseDatabaseSchemaEditor
from django.db.migrations.state import ProjectState

from coordination.migrations._inventory import Inventory
from coordination.migrations._postgresql import has_table


class DeleteWherePresent(migrations.DeleteModel):
    """`DeleteModel` that asks the database instead of the routers."""

    def database_forwards(
        self,
        app_label: str,
        schema_editor: BaseDatabaseSchemaEditor,
        from_state: ProjectState,
        to_state: ProjectState,
    ) -> None:
        """Drop the table if there is one."""
        model = from_state.apps.get_model(app_label, self.name)
        if has_own_table(schema_editor, model._meta.db_table):
            schema_editor.delete_model(model)


class RemoveFieldWherePresent(migrations.RemoveField):
    """`RemoveField` that asks the database instead of the routers."""

    def database_forwards(
        self,
        app_label: str,
        schema_editor: BaseDatabaseSchemaEditor,
        from_state: ProjectState,
        to_state: ProjectState,
    ) -> None:
        """Drop the column if there is one."""
        model = from_state.apps.get_model(app_label, self.model_name)
        if has_own_column(schema_editor, model._meta.db_table, self.name):
            schema_editor.remove_field(model, model._meta.get_field(self.name))


def has_own_table(schema_editor: BaseDatabaseSchemaEditor, table: str) -> bool:
    """Return whether the table exists, and is not that of another schema on the search path."""
    if schema_editor.connection.vendor == "postgresql":
        return has_table(schema_editor, table)
    return schema_editor.collect_sql or table in Inventory(schema_editor.connection).tables


def has_own_column(schema_editor: BaseDatabaseSchemaEditor, table: str, column: str) -> bool:
    """Like `has_own_table`, for one of its columns."""
    if not has_own_table(schema_editor, table):
        return False
    connection = schema_editor.connection
    if schema_editor.collect_sql:
        return True
    with connection.cursor() as cursor:
        columns = connection.introspection.get_table_description(cursor, table)
    return any(each.name == column for each in columns)
