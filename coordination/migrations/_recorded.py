"""Commits a migration together with its row in `django_migrations`.

Django writes that row after the commit if the migration has deferred SQL, is not atomic, or is
reversed. After a kill in between, every later `migrate` would repeat the change, and fail.
"""

from django.db import migrations, transaction
from django.db.backends.base.schema import BaseDatabaseSchemaEditor
from django.db.migrations.recorder import MigrationRecorder
from django.db.migrations.state import ProjectState


class RecordedMigration(migrations.Migration):
    """A migration that survives a kill. If it is not atomic, its operations must be idempotent."""

    def apply(
        self,
        project_state: ProjectState,
        schema_editor: BaseDatabaseSchemaEditor,
        collect_sql: bool = False,
    ) -> ProjectState:
        """Leave no deferred SQL, so that Django records the migration before the commit."""
        state = super().apply(project_state, schema_editor, collect_sql)
        run_deferred_sql(schema_editor)
        return state

    def unapply(
        self,
        project_state: ProjectState,
        schema_editor: BaseDatabaseSchemaEditor,
        collect_sql: bool = False,
    ) -> ProjectState:
        """Reverse the operations and delete the record in one transaction."""
        make_rest_atomic(schema_editor)
        state = super().unapply(project_state, schema_editor, collect_sql)
        self._delete_record(schema_editor)
        return state

    def _delete_record(self, schema_editor: BaseDatabaseSchemaEditor) -> None:
        if not schema_editor.collect_sql:
            MigrationRecorder(schema_editor.connection).record_unapplied(self.app_label, self.name)


def make_rest_atomic(schema_editor: BaseDatabaseSchemaEditor) -> None:
    """Begin a transaction that the editor ends on exit, after Django has recorded the migration."""
    connection = schema_editor.connection
    if schema_editor.atomic_migration or not connection.features.can_rollback_ddl:
        return
    schema_editor.atomic = transaction.atomic(connection.alias)
    schema_editor.atomic.__enter__()
    schema_editor.atomic_migration = True


def run_deferred_sql(schema_editor: BaseDatabaseSchemaEditor) -> None:
    """Run the statements that the editor would run on exit."""
    while schema_editor.deferred_sql:
        schema_editor.execute(schema_editor.deferred_sql.pop(0), params=None)
