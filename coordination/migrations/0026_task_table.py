"""Creates the table of task results where an earlier `CoordinationRouter` left it out.

That happened in a SQLite coordinator database that is not also a store.
"""

from django.apps.registry import Apps
from django.db import router
from django.db.backends.base.schema import BaseDatabaseSchemaEditor

from coordination.migrations._recorded import RecordedMigration
from coordination.migrations._schema_code import RunSchemaCode


def create(apps: Apps, schema_editor: BaseDatabaseSchemaEditor) -> None:
    connection, model = schema_editor.connection, apps.get_model("coordination", "TaskRow")
    if not router.allow_migrate_model(connection.alias, model):
        return
    if model._meta.db_table not in connection.introspection.table_names():
        schema_editor.create_model(model)


class Migration(RecordedMigration):
    dependencies = [("coordination", "0025_queue_answers")]
    # MySQL refuses DDL inside a transaction.
    operations = [RunSchemaCode(create, RunSchemaCode.noop, atomic=False)]
