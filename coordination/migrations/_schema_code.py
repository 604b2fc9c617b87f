"""The operation that Concord's migrations use instead of `RunPython`."""

from django.db import migrations, router
from django.db.backends.base.schema import BaseDatabaseSchemaEditor
from django.db.migrations.state import ProjectState


class RunSchemaCode(migrations.RunPython):
    """`RunPython` for code that follows no relation between models.

    `RunPython` first rebuilds every model class of the project, in case a relation points to an
    outdated class. That would take most of the time that Concord adds to creating a test database.
    A model's own fields are always current.
    """

    def database_forwards(
        self,
        app_label: str,
        schema_editor: BaseDatabaseSchemaEditor,
        from_state: ProjectState,
        to_state: ProjectState,
    ) -> None:
        """Run the code with the model classes that already exist."""
        if router.allow_migrate(schema_editor.connection.alias, app_label, **self.hints):
            self.code(from_state.apps, schema_editor)
