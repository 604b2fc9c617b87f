"""Defines `FenceTrigger`, a migration operation that protects rows from outdated lock holders.

It adds a PostgreSQL trigger that rejects any UPDATE that lowers a row's fencing token.
"""

from typing import Any

from django.db.backends.base.schema import BaseDatabaseSchemaEditor
from django.db.migrations.operations.base import Operation, OperationCategory
from django.db.migrations.state import ProjectState

from coordination.base.guarded_models.model_introspection import table_of
from coordination.fencing.client.token_check import FIELD
from coordination.fencing.client.trigger_errors import SQLSTATE

FUNCTION = f"""
CREATE OR REPLACE FUNCTION concord_refuse_stale_token() RETURNS trigger LANGUAGE plpgsql AS $$
BEGIN
    RAISE EXCEPTION 'a row of % was written with token %; % is older and may not write any more',
        TG_TABLE_NAME, OLD.{FIELD}, NEW.{FIELD} USING ERRCODE = '{SQLSTATE}';
END $$
"""
CREATE = """
CREATE TRIGGER concord_fence BEFORE UPDATE ON {table} FOR EACH ROW
    WHEN (NEW.{column} < OLD.{column}) EXECUTE FUNCTION concord_refuse_stale_token()
"""
DROP = "DROP TRIGGER IF EXISTS concord_fence ON {table}"
DROP_FUNCTION = """
DO $$ BEGIN
    IF NOT EXISTS (
        SELECT FROM pg_trigger t JOIN pg_proc p ON p.oid = t.tgfoid
        WHERE p.proname = 'concord_refuse_stale_token'
            AND p.pronamespace = current_schema()::regnamespace
    ) THEN
        DROP FUNCTION IF EXISTS concord_refuse_stale_token();
    END IF;
END $$
"""


class FenceTrigger(Operation):
    """Add a trigger that rejects any UPDATE that lowers the model's token, even from psql.

    Use it for raw SQL that sets `fence_token`; `FencedModel` does not need it. It does nothing on
    databases other than PostgreSQL.
    """

    reduces_to_sql = True
    reversible = True
    category = OperationCategory.ADDITION

    def __init__(self, model_name: str) -> None:
        self.model_name = model_name

    def state_forwards(self, app_label: str, state: ProjectState) -> None:
        """Do nothing: the trigger does not change the model state."""

    def database_forwards(
        self,
        app_label: str,
        schema_editor: BaseDatabaseSchemaEditor,
        from_state: ProjectState,
        to_state: ProjectState,
    ) -> None:
        """Create the trigger."""
        # SQLite gets none, because it would be lost whenever Django alters the table.
        names = self._names(app_label, schema_editor, to_state)
        if names is not None:
            # params=None, so that the % signs in the SQL are not read as placeholders.
            schema_editor.execute(FUNCTION, params=None)
            schema_editor.execute(CREATE.format(**names), params=None)

    def database_backwards(
        self,
        app_label: str,
        schema_editor: BaseDatabaseSchemaEditor,
        from_state: ProjectState,
        to_state: ProjectState,
    ) -> None:
        """Drop the trigger, and also its function if no other trigger uses it."""
        names = self._names(app_label, schema_editor, to_state)
        if names is not None:
            schema_editor.execute(DROP.format(**names), params=None)
            schema_editor.execute(DROP_FUNCTION, params=None)

    def references_model(self, name: str, app_label: str) -> bool:
        """Return whether this operation refers to the model `name`."""
        return name.lower() == self.model_name.lower()

    def describe(self) -> str:
        """Return the description that `migrate` prints."""
        return f"Let the database refuse older tokens in {self.model_name}"

    @property
    def migration_name_fragment(self) -> str:
        """The suggested name for a migration that has only this operation."""
        return f"{self.model_name.lower()}_fence"

    def _names(
        self, app_label: str, schema_editor: BaseDatabaseSchemaEditor, state: ProjectState
    ) -> dict[str, str] | None:
        model = state.apps.get_model(app_label, self.model_name)
        alias = schema_editor.connection.alias
        if schema_editor.connection.vendor != "postgresql":
            return None
        if not self.allow_migrate_model(alias, model):
            return None
        field: Any = model._meta.get_field(FIELD)
        return {
            "table": schema_editor.quote_name(table_of(model, FIELD)._meta.db_table),
            "column": schema_editor.quote_name(field.column),
        }
